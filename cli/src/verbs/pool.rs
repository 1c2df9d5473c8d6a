//! `pando pool`. JSON of `grow`: `pool`, `pg_count` and `map_epoch`. JSON of `migrate`: lines with `pgs_to_upload`
//! while the OSDs copy to a bucket; finally `metadata_store`, `data_store` and `records` (copied to or from a
//! database).

mod replicas;

use indicatif::{ProgressBar, ProgressStyle};
use pando_cluster_map::Store;
use pando_metadata_pool::migration::Migration;
use pando_proto::mon::GetStatusResponse;
use pando_proto::{Error, Reason};
use serde_json::json;

use crate::args::{PoolCommand, PoolName};
use crate::failure::{Failure, Result};
use crate::follow::{Stage, follow};
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;

/// Reads the URL of a store. clap does not do this, because its error would show a password.
pub fn parse_store(url: &str) -> Result<Store> {
    let store = url.parse::<Store>().map_err(|error| Failure::Usage(error.to_string()))?;
    if let Store::Database(url) = &store {
        pando_sql_records::check_url(url).map_err(|error| Failure::Usage(error.message))?;
    }
    Ok(store)
}

pub async fn run(session: &Session, command: PoolCommand) -> Result<()> {
    match command {
        PoolCommand::Migrate { pool, url, same_database } => migrate(session, pool, &url, same_database).await,
        PoolCommand::Replicas(args) => replicas::run(session, args).await.map_err(Failure::by_state),
        PoolCommand::Grow { pgs } => grow(session, pgs).await.map_err(Failure::by_state),
    }
}

async fn grow(session: &Session, pgs: Option<u32>) -> Result<()> {
    let epoch_before = session.admin()?.status().await?.map_epoch;
    let grown = session.admin()?.grow_data_pool(pgs).await?;
    output::line(match session.json {
        true => json!({"pool": grown.pool, "pg_count": grown.pg_count, "map_epoch": grown.map_epoch}).to_string(),
        false if grown.map_epoch == epoch_before => {
            format!("nothing to do: pool {} has {} placement groups already", grown.pool, grown.pg_count)
        }
        false => format!("new files go to pool {}, which has {} placement groups", grown.pool, grown.pg_count),
    })
}

async fn migrate(session: &Session, pool: PoolName, url: &str, same_database: bool) -> Result<()> {
    let store = parse_store(url)?;
    let mut interrupts = Interrupts::watch()?;
    let migration = Migration::new(session.net()?, session.mon()?).await?;
    let bar = if session.json { ProgressBar::hidden() } else { ProgressBar::no_length() };
    bar.set_style(
        ProgressStyle::with_template("{human_pos} records copied").unwrap_or(ProgressStyle::default_spinner()),
    );
    let migrating = async {
        let changed = change_store(&migration, pool, &store, same_database, &|records| bar.inc(records as u64)).await;
        bar.finish_and_clear();
        changed.map_err(|error| match error.reason {
            Reason::InvalidRequest => Failure::Usage(error.message),
            _ => Failure::Local(format!("cannot migrate: {}", error.message)),
        })?;
        if matches!(store, Store::Bucket(_)) { follow_uploads(session).await } else { Ok(()) }
    };
    let outcome = interrupts.unless_interrupted(migrating).await;
    if outcome.is_err() {
        // If this fails too, the ranks end the migration.
        let _ = migration.cancel().await;
        return outcome;
    }
    let stores = migration.stores();
    let (metadata, data) = (Store::of_metadata(&stores).to_string(), Store::of_data(&stores).to_string());
    let object = json!({"metadata_store": metadata, "data_store": data, "records": bar.position()});
    session.report(object, format!("metadata  {metadata}\ndata      {data}"))
}

async fn change_store(
    migration: &Migration,
    pool: PoolName,
    store: &Store,
    is_same_database: bool,
    progress: &dyn Fn(usize),
) -> Result<(), Error> {
    let stores = migration.stores();
    match (pool, store) {
        (PoolName::Metadata, Store::Database(url)) if stores.metadata_in_database => {
            migration.change_address(url, is_same_database).await
        }
        (PoolName::Metadata, Store::Database(url)) => migration.move_records(Some(url), progress).await,
        (PoolName::Metadata, Store::Osds) if !stores.metadata_in_bucket => migration.move_records(None, progress).await,
        (PoolName::Metadata, Store::Bucket(url)) => {
            migration.use_bucket(url, |stores| stores.metadata_in_bucket = true).await?;
            migration.move_records(None, progress).await
        }
        (PoolName::Data, Store::Bucket(url)) => migration.use_bucket(url, |stores| stores.data_in_bucket = true).await,
        (PoolName::Data, Store::Osds) if !stores.data_in_bucket => Ok(()),
        (PoolName::Data, Store::Database(_)) => {
            Err(Error::new(Reason::InvalidRequest, "a database stores only metadata: use s3://... for data"))
        }
        (_, Store::Osds) => {
            Err(Error::new(Reason::InUse, "a pool cannot return from a bucket: copy the files to a new cluster"))
        }
    }
}

/// Prints the progress of the OSDs, until all placement groups are in the bucket.
async fn follow_uploads(session: &Session) -> Result<()> {
    let admin = session.admin()?;
    if admin.status().await?.pgs_to_upload == 0 {
        return Ok(());
    }
    follow(session, async || {
        let GetStatusResponse { pgs_to_upload: left, warnings, .. } = admin.status().await?;
        let object = json!({"pgs_to_upload": left, "warnings": warnings});
        let progress = match left {
            0 => "all placement groups are in the bucket".to_owned(),
            left => format!("{left} placement groups left; the copy continues after Ctrl-C"),
        };
        Ok(Stage { object, text: [vec![progress], warnings].concat().join("\n"), is_last: left == 0 })
    })
    .await
}
