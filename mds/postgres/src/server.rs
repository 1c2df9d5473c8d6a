//! Connections to one PostgreSQL server, and the checks of that server (R50).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use pando_proto::ids::hex_id;
use pando_proto::mon::StoreReport;
use pando_proto::{Error, Reason, Result, ShardId};
use tokio::sync::watch;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::address::{self, Address, describe};
use crate::connect::{in_time, open, open_first};
use crate::promotion;
use crate::statements::{Connection, SCHEMA};
use crate::url::Url;

/// This part of the connections is for reads, which must not wait behind commits.
const READERS_DIVISOR: usize = 3;
/// Time limit for finding an address of a name. The system gives each silent name server 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// Version of the tables.
const FORMAT: i32 = 1;

/// Question about the state of the server. A user without the role `pg_monitor` sees no `sync_state`, but the names of
/// all clients of the WAL, and the waits of the own connections.
const STATE: &str = "select current_setting('transaction_read_only')::bool, current_setting('fsync')::bool,
    current_setting('synchronous_standby_names'),
    array(select application_name from pg_stat_replication where coalesce(sync_state, 'sync') in ('sync', 'quorum')),
    exists(select from pg_stat_activity where wait_event = 'SyncRep' and query_start < now() - interval '3 s')";

/// The cluster to which a database has to belong.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The id of the cluster.
    pub cluster_id: [u8; 16],
    /// The cluster has records in this database, so that missing tables mean a wrong database.
    pub has_records: bool,
}

/// A server that accepts writes. All its connections end together, at the latest when this value is dropped.
pub(crate) struct Server {
    address: Address,
    /// The reason why the connections have ended.
    pub failure: watch::Sender<Option<Error>>,
    /// The connection for questions about the state. It never waits for a lock or a standby.
    monitor: Client,
    /// The start of the server's process, which tells servers behind one address apart.
    started: SystemTime,
    /// The number of connections beside `monitor`.
    record_connections: usize,
    is_durable_without_fsync: bool,
}

/// The connections for the records.
pub(crate) struct Connections {
    /// The connections for commits and fences. The statements of one connection run one after the other.
    writers: Vec<Connection>,
    readers: Vec<Connection>,
    next_reader: AtomicUsize,
    /// The timeline of the server's log, which a promotion raises.
    pub timeline: i64,
    pub failure: watch::Sender<Option<Error>>,
}

impl Connections {
    pub fn writer(&self, shard: ShardId) -> &Connection {
        &self.writers[usize::from(shard.0) % self.writers.len()]
    }

    pub fn reader(&self) -> &Connection {
        &self.readers[self.next_reader.fetch_add(1, Ordering::Relaxed) % self.readers.len()]
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.failure.send_replace(Some(Error::new(Reason::Unavailable, "the connections were closed")));
    }
}

impl Server {
    /// Connects to the first server of a URL that passes the checks.
    pub async fn find(url: &str) -> Result<Self> {
        let (mut reason, mut messages) = (Reason::Storage, Vec::new());
        let url = Url::parse(url)?;
        for address in address::all_of(&url)? {
            let name = address.name.clone();
            let error = match Self::connect(address, &url).await {
                Ok(server) => return Ok(server),
                Err(error) => error,
            };
            if error.is_retryable() {
                reason = Reason::Unavailable;
            }
            messages.push(format!("{name}: {}", error.message));
        }
        Err(Error::new(reason, messages.join("; ")))
    }

    async fn connect(mut address: Address, url: &Url) -> Result<Self> {
        address.resolve(LOOKUP_TIMEOUT).await?;
        let failure = watch::Sender::default();
        let (monitor, started) = open_first(&mut address, &failure).await?;
        let server = Self {
            address,
            failure,
            monitor,
            started,
            record_connections: url.connections - 1,
            is_durable_without_fsync: url.is_durable_without_fsync,
        };
        server.state().await?;
        Ok(server)
    }

    /// Checks the settings of the server, which can change at any time, and returns the state of its standbys.
    pub async fn state(&self) -> Result<StoreReport> {
        let (is_read_only, has_fsync, names, clients, has_waiters): (bool, bool, String, Vec<String>, bool) =
            in_time(async {
                let row = self.monitor.query_one(STATE, &[]).await?;
                Ok((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, row.try_get(3)?, row.try_get(4)?))
            })
            .await?;
        if is_read_only {
            let message = "the server is read-only: name the primary in the URL, or promote this server";
            return Err(Error::new(Reason::Unavailable, message));
        }
        if !has_fsync && !self.is_durable_without_fsync {
            let message = "fsync is off, so a power cut would lose files: set `fsync = on`; if the server is durable by \
                           other means, add pando_durable_without_fsync=on to the URL";
            return Err(Error::new(Reason::Storage, message));
        }
        let needed = needed_standbys(&names);
        let standbys = clients.iter().filter(|client| is_standby(&names, client)).count();
        let problem = match needed {
            0 => "the database keeps one copy only: add a standby, and set `synchronous_standby_names`",
            _ if standbys < usize::from(needed) || has_waiters => {
                "commits wait, because a synchronous standby of the database is down: start it; if it was promoted, \
                 stop the former primary"
            }
            _ => "",
        };
        let (server, copies) = (self.address.name.clone(), u32::from(needed) + 1);
        Ok(StoreReport {
            problem: problem.to_owned(),
            is_advice: needed == 0,
            server,
            copies,
            ..StoreReport::default()
        })
    }

    /// Checks the tables, and opens the connections for the records. Waits while a synchronous standby is down.
    pub async fn open_connections(&self, owner: Owner) -> Result<Connections> {
        let mut all = Vec::new();
        let mut timeline = 0;
        while all.len() < self.record_connections {
            let (client, started) = open(&self.address, &self.failure).await?;
            if started != self.started {
                let message = "the address leads to several servers: name each in the URL";
                return Err(Error::new(Reason::Unavailable, message));
            }
            if all.is_empty() {
                claim_tables(&client, owner).await?;
                timeline = promotion::prepare(&client).await.map_err(explain)?;
            }
            all.push(Connection::prepare(client).await.map_err(explain)?);
        }
        let writers = all.split_off((all.len() / READERS_DIVISOR).max(1));
        let next_reader = AtomicUsize::new(0);
        Ok(Connections { writers, readers: all, next_reader, timeline, failure: self.failure.clone() })
    }
}

/// Creates the tables if that is allowed, and checks that they belong to the cluster.
///
/// The check is a write. Its commit waits until the standby has all earlier commits, so that no read shows a record that a
/// failover can lose (I2).
async fn claim_tables(client: &Client, owner: Owner) -> Result<()> {
    let own = hex_id(&owner.cluster_id);
    if !owner.has_records {
        // One statement holds the lock, so that a client which stops here blocks nobody.
        let create = format!(
            "do $$ begin perform pg_advisory_xact_lock(hashtext('pando_cluster'));
             if to_regclass('pando_cluster') is null then {SCHEMA}; insert into pando_cluster values ('{own}', {FORMAT});
             end if; end $$"
        );
        client.batch_execute(&create).await.map_err(explain)?;
    }
    let statement = "update pando_cluster set format = format returning id, format";
    let row = client.query_one(statement, &[]).await.map_err(explain)?;
    let (id, format): (String, i32) = (row.try_get(0).map_err(explain)?, row.try_get(1).map_err(explain)?);
    if id != own {
        let message = format!("the tables belong to cluster {id}, and this is cluster {own}: use another database");
        return Err(Error::new(Reason::WrongCluster, message));
    }
    if format != FORMAT {
        return Err(Error::new(Reason::NewerFormat, format!("the tables have format {format}: update this program")));
    }
    Ok(())
}

/// Adds the cure to an error. The result is retryable unless an administrator has to change the setup.
pub(crate) fn explain(error: tokio_postgres::Error) -> Error {
    let text = describe(&error).replace("Other(OtherError(CaUsedAsEndEntity))", "it is self-signed, and not trusted");
    let (reason, cure) = match error.code() {
        Some(&SqlState::INVALID_PASSWORD) => {
            (Reason::Storage, "put the password into ~/.pgpass, $PGPASSFILE or $PGPASSWORD")
        }
        Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => {
            (Reason::Storage, "check the user, pg_hba.conf, and sslmode and sslcert in the URL")
        }
        Some(&SqlState::INVALID_CATALOG_NAME) => (Reason::Storage, "create it with `createdb`"),
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => (Reason::Storage, "make the user the owner of the database"),
        Some(&SqlState::UNDEFINED_TABLE) => (Reason::Storage, "name the database that has the records of this cluster"),
        Some(&SqlState::TOO_MANY_CONNECTIONS) => {
            (Reason::Unavailable, "raise `max_connections`, or lower pando_connections in the URL")
        }
        Some(&SqlState::DISK_FULL) => (Reason::Unavailable, "give the database more space"),
        None if text.contains("does not support TLS") => (Reason::Unavailable, "set `ssl = on`, or change sslmode"),
        None if text.contains("NotValidForName") => {
            (Reason::Unavailable, "name the host as its certificate does, or use sslmode=verify-ca")
        }
        None if text.contains("TLS") => {
            (Reason::Unavailable, "check the certificate, and name it or its issuer in sslrootcert=FILE")
        }
        _ => (Reason::Unavailable, "check that the server runs, and see its log"),
    };
    Error::new(reason, format!("{text}: {cure}"))
}

/// Returns the number of standbys for which a commit waits. The setting is `[FIRST | ANY] n (names)`, or only names.
fn needed_standbys(setting: &str) -> u16 {
    let number = setting.split_once('(').and_then(|(method, _)| method.split_whitespace().last()?.parse().ok());
    number.unwrap_or(u16::from(!setting.is_empty()))
}

/// Returns true if the setting names a client of the WAL as a standby.
fn is_standby(setting: &str, client: &str) -> bool {
    let names = setting.split_once('(').map_or(setting, |(_, names)| names.trim_end().trim_end_matches(')'));
    let mut names = names.split(',').map(|name| name.trim().trim_matches('"'));
    names.any(|name| name.eq_ignore_ascii_case(client) || name == "*")
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_named_clients_of_the_wal_are_standbys() {
        let settings = ["*", "a, B", "ANY 1 (a, \"b\")", "a", "2 (bb, c)", ""];
        assert_eq!(settings.map(|setting| super::is_standby(setting, "b")), [true, true, true, false, false, false]);
    }

    #[test]
    fn the_setting_names_the_number_of_synchronous_standbys() {
        assert_eq!(["", "*", "a, b", "2 (a, b)", "ANY 3(*)"].map(super::needed_standbys), [0, 1, 1, 2, 3]);
    }
}
