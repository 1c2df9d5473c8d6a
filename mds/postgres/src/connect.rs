//! One connection to a server: the choice of encryption, the test for a pooler, and the settings of the session.

use std::time::{Duration, SystemTime};

use pando_proto::{Error, Reason, Result};
use tokio::sync::watch;
use tokio_postgres::error::SqlState;
use tokio_postgres::{AsyncMessage, Client, SimpleQueryMessage};

use crate::address::{Address, describe};
use crate::server::explain;

/// Time limit for a question about the state of the server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings that R50 relies on.
const SETTINGS: &str = "set synchronous_commit = on; set default_transaction_isolation = 'read committed';
    set statement_timeout = 0; set lock_timeout = 0";
/// Settings that a server may lack. A plan is made once, perhaps for empty tables, and has to use the index anyway.
const TUNING: &str = "set client_min_messages = warning; set jit = off; set plan_cache_mode = force_generic_plan;
    set enable_seqscan = off; set enable_bitmapscan = off; set idle_session_timeout = 0;
    set tcp_keepalives_idle = 30; set tcp_keepalives_interval = 10; set tcp_keepalives_count = 3";

/// The reason why all connections to a server have ended.
pub(crate) type Failure = watch::Sender<Option<Error>>;

/// Opens the first connection to a server. The address gets the encryption that the server accepts.
pub(crate) async fn open_first(address: &mut Address, failure: &Failure) -> Result<(Client, SystemTime)> {
    let client = match (within(address.connect_timeout, connect(address, failure)).await?, address.fallback) {
        (Err(first), Some(fallback)) if concerns_encryption(&first) => {
            address.config.ssl_mode(fallback);
            let second = within(address.connect_timeout, connect(address, failure)).await?;
            // A wrong password says more than a missing rule, and that more than a failed handshake.
            let detail = |error: &tokio_postgres::Error| match error.code() {
                _ if !concerns_encryption(error) => 3,
                Some(&SqlState::INVALID_PASSWORD) => 2,
                code => u8::from(code.is_some()),
            };
            second.map_err(|second| if detail(&second) > detail(&first) { second } else { first })
        }
        (outcome, _) => outcome,
    };
    let client = client.map_err(explain)?;
    // The end of the second connection is no failure.
    let ends_with_test = Failure::default();
    let other = within(address.connect_timeout, connect(address, &ends_with_test)).await?.map_err(explain)?;
    let is_shared = in_time(share_processes(&client, &other)).await;
    ends_with_test.send_replace(Some(Error::new(Reason::Unavailable, "the test has ended")));
    if is_shared? {
        let message = "a pooler shares the connections between its clients, who would get the settings of Pando: name \
                       the server itself, or use `pool_mode = session`";
        return Err(Error::new(Reason::Storage, message));
    }
    prepare_session(client).await
}

/// Opens a further connection. Returns it with the start of the server's process.
pub(crate) async fn open(address: &Address, failure: &Failure) -> Result<(Client, SystemTime)> {
    prepare_session(within(address.connect_timeout, connect(address, failure)).await?.map_err(explain)?).await
}

/// Returns true if the handshake has failed, or the login, for which `pg_hba.conf` may have another rule.
fn concerns_encryption(error: &tokio_postgres::Error) -> bool {
    match error.code() {
        // PgBouncer reports that it needs TLS as a violation of the protocol.
        Some(code) => code.code().starts_with("28") || *code == SqlState::PROTOCOL_VIOLATION,
        None => ["TLS", "fatal alert"].iter().any(|word| describe(error).contains(word)),
    }
}

/// Returns true unless each of two connections has a server process of its own. The order of the questions shows a pooler
/// that takes the last free process as well as one that takes them in turns.
async fn share_processes(first: &Client, second: &Client) -> Result<bool, tokio_postgres::Error> {
    let mut processes = Vec::new();
    for client in [first, first, second, second, first, second] {
        // A prepared statement would stay in the server process.
        for message in client.simple_query("select pg_backend_pid()").await? {
            if let SimpleQueryMessage::Row(row) = message {
                processes.push(row.try_get(0)?.unwrap_or_default().to_owned());
            }
        }
    }
    Ok(!matches!(&processes[..], [a, a2, b, b2, a3, b3] if a != b && [a, a, b, b] == [a2, a3, b2, b3]))
}

async fn prepare_session(client: Client) -> Result<(Client, SystemTime)> {
    let started = in_time(async {
        client.batch_execute(SETTINGS).await?;
        if client.batch_execute(TUNING).await.is_err() {
            for statement in TUNING.split(';').map(str::trim) {
                if let Err(error) = client.batch_execute(statement).await {
                    tracing::debug!(statement, error = describe(&error), "the database lacks a setting");
                }
            }
        }
        client.query_one("select pg_postmaster_start_time()", &[]).await?.try_get(0)
    });
    let started = started.await?;
    Ok((client, started))
}

/// Opens a connection that ends with `failure`, and sets `failure` if it ends first.
async fn connect(address: &Address, failure: &Failure) -> Result<Client, tokio_postgres::Error> {
    let (client, mut connection) = address.config.connect(address.tls.clone()).await?;
    let (failure, mut failed) = (failure.clone(), failure.subscribe());
    let driving = async move {
        let error = loop {
            match std::future::poll_fn(|cx| connection.poll_message(cx)).await {
                // The success that follows this warning must not reach the caller: the standby may lack the commit.
                Some(Ok(AsyncMessage::Notice(notice))) if notice.routine() == Some("SyncRepWaitForLSN") => {
                    break Error::new(Reason::Unavailable, notice.message());
                }
                Some(Ok(AsyncMessage::Notice(notice))) => tracing::warn!(%notice, "the database warns"),
                Some(Ok(_)) => {}
                Some(Err(error)) => break explain(error),
                None => return,
            }
        };
        failure.send_replace(Some(error));
    };
    pando_rpc::spawn(async move {
        tokio::select! {
            biased;
            _ = failed.wait_for(Option::is_some) => {}
            () = driving => {}
        }
    });
    Ok(client)
}

async fn within<T>(limit: Duration, call: impl Future<Output = T>) -> Result<T> {
    let silent = |_| Error::new(Reason::Unavailable, "the server does not answer: check it and the network");
    tokio::time::timeout(limit, call).await.map_err(silent)
}

/// Runs a statement that never waits for a lock or a standby.
pub(crate) async fn in_time<T>(call: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T> {
    within(ANSWER_TIMEOUT, call).await?.map_err(explain)
}
