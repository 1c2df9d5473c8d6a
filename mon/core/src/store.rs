//! [`Store`]: the place of a pool, as an administrator names it.

use std::str::FromStr;

use pando_proto::OsdId;
use pando_proto::mon::{StoreReport, Stores};

use crate::{ClusterMap, CommandError, ReplaceMember, placement};

/// Default number of placement groups of a pool in a bucket. Each one sends requests also while it is idle.
pub const SHARED_PGS: u32 = 8;
const MAX_URL_BYTES: usize = 1024;
/// Age from which on a report about the bucket counts. All OSDs notice an outage of the bucket within less time.
const LASTING_SECONDS: u64 = 40;

/// The place of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Store {
    /// The disks of the OSDs: `osds`.
    #[default]
    #[display("osds")]
    Osds,
    /// A PostgreSQL database: `postgres://USER@HOST[:PORT][,HOST[:PORT]]/DATABASE`.
    Database(String),
    /// An S3 bucket: `s3://BUCKET[/PREFIX]`.
    Bucket(String),
}

impl Store {
    /// Returns the store of the records.
    pub fn of_metadata(stores: &Stores) -> Self {
        match (stores.metadata_in_database, stores.metadata_in_bucket) {
            (true, _) => Self::Database(stores.database.clone()),
            (false, true) => Self::Bucket(stores.bucket.clone()),
            (false, false) => Self::Osds,
        }
    }

    /// Returns the store of the objects of new files.
    pub fn of_data(stores: &Stores) -> Self {
        if stores.data_in_bucket { Self::Bucket(stores.bucket.clone()) } else { Self::Osds }
    }

    /// Returns the stores of a new cluster.
    ///
    /// # Errors
    /// The data are to be in a database, or the pools in different buckets.
    pub fn combine(metadata: &Self, data: &Self) -> Result<Stores, CommandError> {
        let mut stores = Stores::default();
        match metadata {
            Self::Osds => {}
            Self::Database(url) => (stores.database, stores.metadata_in_database) = (url.clone(), true),
            Self::Bucket(url) => (stores.bucket, stores.metadata_in_bucket) = (url.clone(), true),
        }
        match data {
            Self::Osds => {}
            Self::Database(_) => {
                return Err(invalid("a database stores only metadata: use `osds` or s3://... for data"));
            }
            Self::Bucket(url) if stores.metadata_in_bucket && stores.bucket != *url => {
                return Err(invalid("a cluster has one bucket: give the same URL for metadata and data"));
            }
            Self::Bucket(url) => (stores.bucket, stores.data_in_bucket) = (url.clone(), true),
        }
        stores.version = u64::from(stores != Stores::default());
        Ok(stores)
    }

    /// Returns the number of placement groups for a new pool that would have `on_disks` of them on the OSDs.
    pub fn pg_count(&self, on_disks: u32) -> u32 {
        if matches!(self, Self::Bucket(_)) { on_disks.min(SHARED_PGS) } else { on_disks }
    }
}

impl ClusterMap {
    /// Returns a move of a shared placement group from an OSD that cannot use the bucket to one that can.
    pub fn move_to_usable_osd<'a>(
        &self,
        from: OsdId,
        report: impl Fn(OsdId) -> Option<&'a StoreReport>,
    ) -> Option<ReplaceMember> {
        let is_usable = |osd| {
            report(osd).filter(|report| report.unchanged_seconds >= LASTING_SECONDS).map(|report| report.is_usable)
        };
        if is_usable(from)? {
            return None;
        }
        let (id, pg) = self.pgs.iter().find(|(_, pg)| pg.is_shared && pg.members == [from] && pg.joining.is_empty())?;
        let unsuitable: Vec<_> = self.osds.keys().copied().filter(|osd| is_usable(*osd) != Some(true)).collect();
        let to = placement::choose_spare(self, *id, &unsuitable)?;
        Some(ReplaceMember {
            pool: id.pool.0,
            index: id.index,
            config: pg.config,
            leaving_osd: from.0,
            joining_osd: to.0,
        })
    }
}

fn invalid(message: &str) -> CommandError {
    CommandError::Invalid(message.to_owned())
}

impl FromStr for Store {
    type Err = CommandError;

    /// Errors do not repeat the text, because it may contain a password.
    fn from_str(text: &str) -> Result<Self, CommandError> {
        let is_plain = text.len() <= MAX_URL_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic());
        match text.split_once("://").filter(|_| is_plain) {
            None if text == "osds" => Ok(Self::Osds),
            Some(("postgres" | "postgresql", rest)) => {
                if rest.split_once('@').is_some_and(|(user, _)| user.contains(':')) || rest.contains("password=") {
                    return Err(invalid(
                        "all clients can read the URL: put the password into ~/.pgpass or $PGPASSWORD",
                    ));
                }
                Ok(Self::Database(text.to_owned()))
            }
            Some(("s3", rest)) => {
                let is_name = |part: &str| {
                    !matches!(part, "" | "." | "..") && part.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
                };
                if !rest.trim_end_matches('/').split('/').all(is_name) {
                    return Err(invalid(
                        "write s3://BUCKET/PREFIX with letters, digits and `._-`; keys belong in $AWS_*",
                    ));
                }
                Ok(Self::Bucket(text.trim_end_matches('/').to_owned()))
            }
            _ => Err(invalid("a store is `osds`, postgres://USER@HOST/DATABASE or s3://BUCKET/PREFIX")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pg_leaves_an_osd_that_alone_cannot_use_the_bucket() {
        let mut map = ClusterMap::default();
        map.osds.extend([0, 1].map(|id| (OsdId(id), crate::Osd { up: true, weight: 1, ..Default::default() })));
        let pg = crate::Pg { config: 1, members: vec![OsdId(0)], is_shared: true, ..Default::default() };
        map.pgs.insert(pando_proto::PgId { pool: pando_proto::ids::DATA_POOL, index: 0 }, pg);
        let moves = |states: [(bool, u64); 2]| {
            let reports = states.map(|(is_usable, unchanged_seconds)| StoreReport {
                is_usable,
                unchanged_seconds,
                ..Default::default()
            });
            map.move_to_usable_osd(OsdId(0), |osd| reports.get(osd.0 as usize)).is_some()
        };
        assert!(moves([(false, 60), (true, 60)]) && !moves([(true, 60), (true, 60)]));
        // These are the start, the middle and the end of an outage for all OSDs.
        assert_eq!(
            [[(false, 5), (true, 60)], [(false, 60), (false, 60)], [(false, 60), (true, 1)]].map(moves),
            [false; 3]
        );
    }

    #[test]
    fn urls_with_secrets_or_an_unknown_form_are_refused() {
        for good in ["osds", "postgres://u@a:1,b:2/d?sslmode=require", "s3://b", "s3://b/p/q"] {
            assert_eq!(good.parse::<Store>().unwrap().to_string(), good);
        }
        let secrets = ["postgres://u:secret@a/d", "postgres://a/d?password=secret", "s3://key:secret@b"];
        for bad in secrets.into_iter().chain(["", "mysql://a", "s3://", "s3://b/../c", "postgres://a\n"]) {
            assert!(!bad.parse::<Store>().unwrap_err().to_string().contains("secret"), "{bad}");
        }
    }
}
