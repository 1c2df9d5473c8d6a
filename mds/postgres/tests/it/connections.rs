//! Poolers, limits and timeouts of connections, and the count of standbys.

use pando_test_support::servers::Postgres;
use pando_test_support::wait::wait_until;
use tokio_postgres::SimpleQueryMessage;

use crate::{OWNER, commit, connect, refusal, stored_batch};

const OWN: &str = "from pg_stat_activity where application_name = 'pando'";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn a_transaction_pooler_is_refused_before_it_gets_a_setting() {
    let Some(server) = Postgres::start() else { return };
    for settings in
        ["pool_mode = transaction", "pool_mode = transaction\nserver_round_robin = 1", "pool_mode = statement"]
    {
        let Some((_pooler, url)) = server.start_pooler(&format!("{settings}\ndefault_pool_size = 2")) else { return };
        let open = async || {
            let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
            tokio::spawn(connection);
            client.batch_execute("select pg_sleep(0.2)").await.unwrap();
            let rows = client.simple_query("show enable_seqscan").await.unwrap();
            let is_on = |row: &_| matches!(row, SimpleQueryMessage::Row(row) if row.get(0) == Some("on"));
            assert!(rows.iter().any(is_on), "{settings}");
        };
        tokio::join!(open(), open());
        assert!(refusal(&url).await.contains("pool_mode = session"), "{settings}");
        tokio::join!(open(), open());
    }
    let Some((_pooler, url)) = server.start_pooler("pool_mode = session") else { return };
    let database = connect(&url, OWNER).await.unwrap();
    commit(&database, 1, false).await.unwrap().unwrap();
    assert_eq!(stored_batch(&database).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn three_connections_suffice_and_outlive_the_idle_timeout() {
    let Some(server) = Postgres::start() else { return };
    server.set("fsync", "off");
    server.sql("alter user pando set idle_session_timeout = '1s'");
    let url = format!("{}?pando_connections=3&pando_durable_without_fsync=on", server.url(&[]));
    let database = connect(&url, OWNER).await.unwrap();
    server.wait_for(&format!("select count(*) = 3 {OWN}"));
    server.wait_for(&format!("select count(*) = 2 {OWN} and state_change < now() - interval '2 s'"));
    commit(&database, 1, false).await.unwrap().unwrap();
    assert_eq!(stored_batch(&database).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn a_client_of_the_wal_with_another_name_is_no_standby() {
    let Some(server) = Postgres::start() else { return };
    server.sql("create user plain; grant all on schema public to plain");
    let _other = server.start_standby();
    let database = connect(&server.url(&[]).replace("pando@", "plain@"), OWNER).await.unwrap();
    wait_until("the standby counts", || database.report().copies == 2 && database.report().problem.is_empty());
    server.set("synchronous_standby_names", "absent");
    wait_until("the report names the standby", || {
        database.report().problem.contains("standby of the database is down")
    });
}
