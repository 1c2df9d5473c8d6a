//! [`Users`]: the valid keys, each with its own session. So the ranks enforce rights, quotas and revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_client::{Caller, Client, ClientBuilder, Errno, ReconnectingClient};
use parking_lot::RwLock;
use tokio::sync::OnceCell;

use crate::error::{Code, Result};
use crate::keys::{Key, KeyDirectory};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for a first session. The attempts of several requests run one after the other.
const CONNECT_LIMIT: Duration = Duration::from_secs(30);

/// The source of the keys.
pub enum Keys {
    /// The files of a directory. The gateway follows their changes.
    Directory(KeyDirectory),
    /// A key that ends with the process.
    Single(Key),
}

/// A key with its session.
pub(crate) struct User {
    pub name: String,
    pub key: Key,
    /// The name in the credential. A session follows a renewed file, but never to another identity.
    identity: Option<String>,
    builder: ClientBuilder,
    session: OnceCell<ReconnectingClient>,
}

fn identity_of(key: &Key) -> Option<String> {
    Some(pando_rpc::tls::identity_in(key.credential.as_deref()?).ok()?.name)
}

impl User {
    fn new(name: String, key: Key, builder: &ClientBuilder) -> Arc<Self> {
        let Caller { uid, gid, groups, .. } = key.user.clone();
        let mut builder =
            builder.clone().user(uid, gid, groups).reduced_map(true).description(format!("pando s3, key {name}"));
        if let Some(credential) = &key.credential {
            builder = builder.credential(credential);
        }
        Arc::new(Self { name, identity: identity_of(&key), key, builder, session: OnceCell::new() })
    }

    /// Returns the present session. It still follows symlinks.
    pub async fn session(&self) -> pando_client::Result<Client> {
        let connecting = self.session.get_or_try_init(|| Box::pin(self.builder.clone().connect_reconnecting()));
        let late = |_| pando_proto::Error::new(pando_proto::Reason::Unavailable, "the gateway reaches no mon");
        match tokio::time::timeout(CONNECT_LIMIT, connecting).await.map_err(late)? {
            Err(error) if error.errno() == Errno::EACCES && self.key.credential.is_none() => {
                let cure = "the cluster is secured: give the key a credential with `pando s3 key add NAME --with FILE`";
                Err(pando_proto::Error::explained(Errno::EACCES, cure.to_owned()).into())
            }
            session => session?.client().await,
        }
    }

    pub async fn close(&self) {
        if let Some(session) = self.session.get() {
            // Otherwise the session ends by its timeout.
            let _ = session.clone().close().await;
        }
    }
}

/// See the [module](self).
pub(crate) struct Users {
    source: Keys,
    builder: ClientBuilder,
    /// The name of the key for reads without a signature.
    anonymous: Option<String>,
    by_access_key: RwLock<BTreeMap<String, Arc<User>>>,
}

impl Users {
    /// Reads the keys. Fails if none is valid, or if the anonymous one is not.
    pub fn new(source: Keys, builder: ClientBuilder, anonymous: Option<String>) -> Result<Self, String> {
        let users = Self { source, builder, anonymous, by_access_key: RwLock::default() };
        let mut problems = users.reload();
        if users.all().is_empty() {
            return Err(problems
                .pop_first()
                .unwrap_or_else(|| "--keys has no key: make one with `pando s3 key add`".to_owned()));
        }
        if let Some(name) = &users.anonymous
            && users.anonymous().is_none()
        {
            return Err(format!("--anonymous: there is no valid key {name:?}: see `pando s3 key ls`"));
        }
        Ok(users)
    }

    /// Returns the user of reads without a signature. The removal of its key ends these.
    pub fn anonymous(&self) -> Option<Arc<User>> {
        let name = self.anonymous.as_ref()?;
        self.by_access_key.read().values().find(|user| user.name == *name).cloned()
    }

    pub fn find(&self, access_key: &str) -> Result<Arc<User>> {
        let unknown = || Code::InvalidAccessKeyId.because("the gateway has no such access key: see `pando s3 key ls`");
        self.by_access_key.read().get(access_key).cloned().ok_or_else(unknown)
    }

    pub fn all(&self) -> Vec<Arc<User>> {
        self.by_access_key.read().values().cloned().collect()
    }

    /// Reads the keys again, and returns the causes for which some are not valid. An unchanged key keeps its session.
    fn reload(&self) -> BTreeSet<String> {
        let keys = match &self.source {
            Keys::Directory(dir) if dir.is_failing() => {
                return [format!("{} cannot be read now", crate::keys::shown(&dir.0))].into();
            }
            Keys::Directory(dir) => dir.read_all().unwrap_or_else(|problem| [(String::new(), Err(problem))].into()),
            Keys::Single(key) => [("temporary".to_owned(), Ok(key.clone()))].into(),
        };
        let mut valid = BTreeMap::new();
        let mut problems = BTreeSet::new();
        for (name, key) in keys {
            match key {
                Err(problem) => _ = problems.insert(problem),
                Ok(key) if valid.contains_key(&key.access_key) => {
                    problems.insert(format!("{name} repeats the access key of another file: remove one of them"));
                }
                Ok(key) => {
                    let is_same = |it: &Arc<User>| it.key == key && it.name == name && it.identity == identity_of(&key);
                    let known = self.find(&key.access_key).ok().filter(is_same);
                    valid.insert(key.access_key.clone(), known.unwrap_or_else(|| User::new(name, key, &self.builder)));
                }
            }
        }
        *self.by_access_key.write() = valid;
        problems
    }

    /// Follows the changes of the files. The session of a removed key ends, and with it its running requests.
    pub async fn watch(self: &Arc<Self>) {
        let mut told = BTreeSet::new();
        loop {
            let before = self.all();
            let users = Arc::clone(self);
            let problems = tokio::task::spawn_blocking(move || users.reload()).await.unwrap_or_default();
            for problem in problems.difference(&told) {
                tracing::warn!("--keys: {problem}");
            }
            told = problems;
            for user in before {
                if !self.find(&user.key.access_key).is_ok_and(|now| Arc::ptr_eq(&now, &user)) {
                    pando_rpc::spawn(async move { user.close().await });
                }
            }
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }
}
