//! Connection of a command to the cluster, with its timeouts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_client::internal::{SERVICE_UMASK, process_user};
use pando_client::{Caller, Client, ClientBuilder, ReconnectingClient};
use pando_grammar::{address, path};
use pando_mon_client::{AdminClient, MapWatch, MonClient};
use pando_proto::Epoch;
use pando_rpc::{Net, Shutdown, tls};

use crate::args::Args;
use crate::failure::{Failure, Result};
use crate::identity::{acting_user, is_administrative};
use crate::setup::machine::Machine;

/// Timeout for the first answer of a mon, without `--timeout`. It is short, because a user waits.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for the question how many ranks are up, after a command has failed.
const LOOK_LIMIT: Duration = Duration::from_secs(1);
/// Timeout for a call, without `--timeout`.
const CALL_LIMIT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Session {
    mons: Vec<String>,
    /// The file with the credential for a secured cluster.
    pub(crate) credential: Option<PathBuf>,
    pub(crate) json: bool,
    pub(crate) is_verbose: bool,
    timeout: Option<Duration>,
    user: Caller,
    /// The umask, unless that of this process applies.
    umask: Option<u32>,
    /// The command line has `--uid` or `--gid`.
    #[cfg_attr(not(feature = "s3"), expect(dead_code, reason = "only the keys of the gateway need this"))]
    pub(crate) names_user: bool,
    /// The command can delete a tree. It follows no symlink, because a user may have put one in the place of a directory.
    pub(crate) can_delete: bool,
}

impl Session {
    /// Returns an error if an address of a mon is invalid.
    pub fn new(args: &Args) -> Result<Self> {
        let mons = address::choose_mons(args.mons.as_slice(), None).map_err(Failure::Usage)?;
        let credential = path::choose_credential(args.credential.as_deref()).map_err(Failure::Usage)?;
        let (mons, credential) = with_defaults(mons, credential)?;
        let is_administrative = args.command.as_ref().is_some_and(is_administrative);
        let default_user = if is_administrative { Caller::default() } else { process_user() };
        Ok(Self {
            mons,
            credential,
            json: args.json,
            is_verbose: args.verbose,
            timeout: args.timeout,
            user: acting_user(args, default_user),
            umask: is_administrative.then_some(SERVICE_UMASK),
            names_user: args.uid.or(args.gid).is_some(),
            can_delete: false,
        })
    }

    /// Returns the session of a command that can delete a tree, or of another one.
    pub(crate) fn for_deleting(self, can_delete: bool) -> Self {
        Self { can_delete, ..self }
    }

    /// Returns the session of root with these mons.
    pub(crate) fn of_root(mons: Vec<String>, credential: Option<PathBuf>) -> Self {
        Self { user: Caller::default(), umask: Some(SERVICE_UMASK), ..Self::of_caller(mons, credential) }
    }

    /// Returns the session of the user who runs this process, with these mons.
    pub(crate) fn of_caller(mons: Vec<String>, credential: Option<PathBuf>) -> Self {
        Self { mons, credential, user: process_user(), ..Self::default() }
    }

    /// Returns the session of the same command with another cluster.
    pub(crate) fn elsewhere(&self, mons: Vec<String>, credential: Option<PathBuf>) -> Self {
        Self { mons, credential, user: self.user.clone(), ..*self }
    }

    /// Returns the user as whom the command acts, unless its credential is squashed.
    pub(crate) fn user(&self) -> &Caller {
        &self.user
    }

    /// Returns the numbers of that user and of its group.
    pub(crate) fn ids(&self) -> (u32, u32) {
        (self.user.uid, self.user.gid)
    }

    /// Returns the network for all connections of the command.
    pub(crate) fn net(&self) -> Result<Arc<dyn Net>, pando_proto::Error> {
        tls::net_with(self.credential.as_deref())
    }

    pub fn connect_limit(&self) -> Duration {
        self.timeout.unwrap_or(CONNECT_LIMIT)
    }

    /// Timeout for a call, including its retries.
    pub(crate) fn call_limit(&self) -> Duration {
        self.timeout.unwrap_or(CALL_LIMIT)
    }

    /// Begins a client session. Close it with [`finish`].
    pub(crate) async fn client(&self) -> Result<Client> {
        self.client_of("pando command").await
    }

    /// Begins a client session that `pando session ls` shows with the name of a program.
    pub(crate) async fn client_of(&self, program: &str) -> Result<Client> {
        Ok(self.client_with(program, |builder| builder).await?)
    }

    /// Does as [`client_of`](Self::client_of), with further settings.
    pub(crate) async fn client_with(
        &self,
        program: &str,
        settings: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<Client, pando_proto::Error> {
        let builder = settings(self.builder()).description(format!("{program}, pid {}", std::process::id()));
        builder.connect().await.map_err(|error| self.unreachable(error.into()))
    }

    /// Runs a command with a client session of its own.
    pub(crate) async fn with_client<A, T>(
        &self,
        command: impl AsyncFnOnce(&Self, &Client, A) -> Result<T>,
        args: A,
    ) -> Result<T> {
        let client = self.client().await?;
        let outcome = async {
            let acting = if self.can_delete { client.refusing_symlinks()? } else { client.clone() };
            command(self, &acting, args).await
        };
        let outcome = outcome.await;
        finish(client, outcome).await
    }

    /// Begins the sessions of a program that runs for long. Its map has the sessions of all clients.
    pub(crate) async fn reconnecting_client(&self, program: &str) -> Result<ReconnectingClient> {
        let builder = self.builder().reduced_map(false).description(program);
        Ok(builder.connect_reconnecting().await.map_err(|error| self.unreachable(error.into()))?)
    }

    fn builder(&self) -> ClientBuilder {
        // R137: a disk cache keeps the files of each credential apart, so the client has to open that itself.
        let builder = self.credential.iter().fold(self.plain_builder(), ClientBuilder::credential);
        self.umask.into_iter().fold(builder, ClientBuilder::umask)
    }

    /// Returns the settings for the sessions that the S3 gateway opens for its keys. The umask of this process is not theirs.
    #[cfg(feature = "s3")]
    pub(crate) fn builder_without_credential(&self) -> ClientBuilder {
        self.plain_builder().umask(SERVICE_UMASK)
    }

    fn plain_builder(&self) -> ClientBuilder {
        Client::builder(self.mons.as_slice())
            .user(self.user.uid, self.user.gid, self.user.groups.clone())
            .reduced_map(true)
            .deadline(self.call_limit())
            .connect_limit(self.connect_limit())
    }

    /// Connects to the mons only, without a session.
    pub(crate) fn admin(&self) -> Result<AdminClient> {
        Ok(self.mon()?.admin())
    }

    /// Creates a client of the mons.
    pub(crate) fn mon(&self) -> Result<MonClient> {
        Ok(MonClient::new(self.net()?, self.mons.clone())?.with_limit(self.connect_limit()))
    }

    /// Connects to the mons only, and follows the cluster map until `shutdown`.
    pub(crate) async fn watch_map(&self, shutdown: Shutdown) -> Result<MapWatch> {
        let mon = self.mon()?;
        let map = mon.get_map(Epoch(0)).await.map_err(|error| self.unreachable(error))?;
        Ok(mon.watch(map, shutdown))
    }

    /// Number of ranks that are up, and of all ranks, if a mon answers quickly.
    pub(crate) async fn ranks_up(&self) -> Option<(u32, u32)> {
        let mon = MonClient::new(self.net().ok()?, self.mons.clone()).ok()?;
        let status = mon.with_limit(LOOK_LIMIT).admin().status().await.ok()?;
        Some((status.ranks_up, status.ranks_total))
    }

    /// Adds the addresses of the mons to an error.
    fn unreachable(&self, error: pando_proto::Error) -> pando_proto::Error {
        if !error.is_retryable() {
            return error;
        }
        let message = format!("no mon answers at {}: {}", self.mons(), error.message);
        pando_proto::Error { message, ..error }
    }

    /// Confirms a change that has no output for people: prints the object only with `--json`.
    pub(crate) fn confirm(&self, object: impl Into<serde_json::Value>) -> Result<()> {
        if self.json { crate::output::object(object) } else { Ok(()) }
    }

    /// Prints the result of a command: the object with `--json`, and otherwise the text.
    pub(crate) fn report(&self, object: impl Into<serde_json::Value>, text: impl AsRef<str>) -> Result<()> {
        if self.json { crate::output::object(object) } else { crate::output::line(text) }
    }

    pub(crate) fn mon_addresses(&self) -> Vec<String> {
        self.mons.clone()
    }

    /// Returns the addresses of the mons as the user has given them.
    pub fn mons(&self) -> String {
        self.mons.join(",")
    }
}

/// Fills in the mons and the credential of the cluster that this machine has joined. No other cluster gets that credential.
fn with_defaults(mons: Option<Vec<String>>, credential: Option<PathBuf>) -> Result<(Vec<String>, Option<PathBuf>)> {
    let machine = Machine::current();
    let joined = if mons.is_some() && credential.is_some() { None } else { machine.membership()? };
    let Some(joined) = joined else {
        return Ok((mons.unwrap_or_else(|| vec![address::LOCAL_MON.to_owned()]), credential));
    };
    let mons = mons.unwrap_or_else(|| joined.mons.clone());
    let is_joined_cluster = mons.iter().all(|mon| joined.mons.contains(mon));
    Ok((mons, credential.or_else(|| is_joined_cluster.then(|| machine.credential_for_commands(&joined)))))
}

/// Ends the session. Errors are ignored, because the changes of the command are already durable.
pub async fn finish<T>(client: Client, outcome: Result<T>) -> Result<T> {
    let _ = tokio::time::timeout(CONNECT_LIMIT, client.close()).await;
    outcome
}
