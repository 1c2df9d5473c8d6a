//! [`Store`]: the place of a pool, as an administrator names it.

use std::fmt;
use std::str::FromStr;

use pando_proto::mon::Stores;

use crate::CommandError;

/// Default number of placement groups of a pool in a bucket. Each one sends requests also while it is idle.
pub const SHARED_PGS: u32 = 8;
const MAX_URL_BYTES: usize = 1024;

/// The place of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Store {
    /// The disks of the OSDs: `osds`.
    #[default]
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

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Osds => "osds",
            Self::Database(url) | Self::Bucket(url) => url,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
