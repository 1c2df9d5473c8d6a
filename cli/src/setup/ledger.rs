//! [`Ledger`]: the open tokens and the joined hosts, as JSON files in the directory of the authority.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::files;
use super::machine::Machine;
use super::protocol::{Holder, Welcome};
use super::token::id_of;
use crate::failure::{Failure, Result};
use crate::output::text_of;

/// The unit `pando-join` starts only if this directory has a file.
const TOKENS: &str = "tokens";
const HOSTS: &str = "hosts";

/// A token that has not expired.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct OpenToken {
    /// The digest of the secret.
    pub digest: String,
    /// Seconds since the Unix epoch.
    pub expires: u64,
    /// The number of machines that may join.
    pub uses: u32,
    /// Set in the token of a client.
    pub client: Option<ClientGrant>,
    pub signer: SocketAddr,
    pub mons: Vec<String>,
    /// The machines that have used the token.
    pub joins: Vec<Join>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ClientGrant {
    pub user: String,
    /// The directory to mount.
    pub dir: String,
}

/// A use of a token. The machine with the same keys gets the same answer again.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Join {
    pub name: String,
    pub address: Option<IpAddr>,
    pub keys: BTreeMap<Holder, String>,
    pub welcome: Welcome,
}

/// A host that has got credentials.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct JoinedHost {
    pub address: IpAddr,
    /// The serial numbers of all its certificates.
    pub serials: Vec<String>,
}

/// See the [module](self). Other processes wait while one has it open.
pub struct Ledger {
    dir: PathBuf,
    _lock: File,
}

impl Ledger {
    pub fn open(machine: &Machine) -> Result<Self> {
        let dir = machine.authority_dir();
        let lock = File::open(&dir).and_then(|file| file.lock().map(|()| file));
        Ok(Self { _lock: lock.map_err(|error| Failure::local(&dir, &error))?, dir })
    }

    fn path(&self, kind: &str, name: &str) -> PathBuf {
        self.dir.join(kind).join(format!("{name}.json"))
    }

    fn read_all<T: DeserializeOwned>(&self, kind: &str) -> Result<BTreeMap<String, T>> {
        let mut all = BTreeMap::new();
        for entry in std::fs::read_dir(self.dir.join(kind)).into_iter().flatten().flatten() {
            let Some(name) = entry.file_name().to_str().and_then(|it| it.strip_suffix(".json").map(str::to_owned))
            else {
                continue;
            };
            let damaged = |error| Failure::Local(format!("{} is damaged ({error}): remove it", text_of(&entry.path())));
            all.insert(name, serde_json::from_str(&files::read(&entry.path())?.unwrap_or_default()).map_err(damaged)?);
        }
        Ok(all)
    }

    fn write(&self, kind: &str, name: &str, value: &impl Serialize) -> Result<()> {
        files::write(&self.path(kind, name), &serde_json::json!(value).to_string(), files::SECRET, None)
    }

    /// Returns the tokens by their IDs, and deletes those that have expired.
    pub fn tokens(&self, now: u64) -> Result<BTreeMap<String, OpenToken>> {
        let mut tokens = self.read_all::<OpenToken>(TOKENS)?;
        for (id, _) in tokens.extract_if(.., |_, token| token.expires <= now) {
            self.remove_token(&id)?;
        }
        Ok(tokens)
    }

    pub fn save_token(&self, token: &OpenToken) -> Result<()> {
        self.write(TOKENS, id_of(&token.digest), token)
    }

    pub fn remove_token(&self, id: &str) -> Result<()> {
        files::remove(&self.path(TOKENS, id))
    }

    /// Returns the hosts by their names.
    pub fn hosts(&self) -> Result<BTreeMap<String, JoinedHost>> {
        self.read_all(HOSTS)
    }

    /// Notes the certificates of a host, beside its earlier ones.
    pub fn add_to_host(&self, name: &str, address: IpAddr, welcome: &Welcome) -> Result<()> {
        let mut serials = self.hosts()?.remove(name).map(|host| host.serials).unwrap_or_default();
        serials.extend(welcome.certificates.values().map(|certified| certified.serial.clone()));
        self.write(HOSTS, name, &JoinedHost { address, serials })
    }

    /// Returns the serial numbers that the authority has issued for these names, also by `pando secure issue`.
    pub fn serials_of(&self, names: &[String]) -> Result<Vec<String>> {
        let issued = files::read(&self.dir.join("issued.txt"))?.unwrap_or_default();
        let entries = issued.lines().filter_map(|line| line.split_once(' '));
        let own = entries.filter(|(name, _)| names.iter().any(|wanted| wanted == name));
        Ok(own.filter_map(|(_, rest)| rest.split(' ').next().map(str::to_owned)).collect())
    }

    pub fn remove_host(&self, name: &str) -> Result<()> {
        files::remove(&self.path(HOSTS, name))
    }
}
