//! The bucket in the host name of a request. Such a request is served or refused, and never taken for another call.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Method, Uri};
use lru::LruCache;
use parking_lot::Mutex;
use s3s::S3Result;
use s3s::host::{S3Host, VirtualHost};
use tokio::time::Instant;

use super::guard;
use crate::error::{Code, Error, Result};
use crate::store::{Store, is_bucket_name};
use crate::users::User;

/// The time for which a host name that names no bucket is not looked up again, and the number of such names.
const PLAIN_TIME: Duration = Duration::from_secs(1);
const MAX_PLAIN_NAMES: NonZeroUsize = NonZeroUsize::new(1024).unwrap();
const PARAMETERS_OF_LIST_BUCKETS: [&str; 4] = ["bucket-region", "continuation-token", "max-buckets", "prefix"];
pub(super) const CURE: &str = "set the client to path style, or give the gateway its name with `--domain`";

/// The host names of a gateway.
#[derive(Clone)]
pub(super) struct Hosts {
    /// The names of `--domain`, in lower case, the longest first.
    domains: Arc<[String]>,
    /// When a key has last found that a host name starts with no bucket.
    plain: Arc<Mutex<LruCache<(String, String), Instant>>>,
}

/// The meaning of a `Host` header.
#[derive(Debug, PartialEq, Eq)]
enum Host {
    /// An address, or a name of the gateway.
    Gateway,
    /// A bucket below a name of the gateway.
    Bucket(String),
    /// Another name.
    Unknown(String),
}

impl Hosts {
    pub fn new(domains: &[String]) -> Self {
        let mut domains = Vec::from_iter(domains.iter().map(|domain| normalized(domain)));
        domains.sort_by_key(|domain| std::cmp::Reverse(domain.len()));
        Self { domains: domains.into(), plain: Mutex::new(LruCache::new(MAX_PLAIN_NAMES)).into() }
    }

    fn parse(&self, header: &str) -> Host {
        let name = normalized(header.split(':').next().unwrap_or_default());
        if name.starts_with('[') || name.parse::<IpAddr>().is_ok() || self.domains.contains(&name) {
            return Host::Gateway;
        }
        match self.domains.iter().find_map(|domain| name.strip_suffix(domain)?.strip_suffix('.')) {
            Some(bucket) => Host::Bucket(bucket.to_owned()),
            None => Host::Unknown(name),
        }
    }

    /// Returns true for a request that makes sense only with a bucket in its host name, which the gateway does not know.
    pub fn lacks_bucket(&self, head: &Parts) -> bool {
        let host = self.parse(guard::text(&head.headers, "host").unwrap_or_default());
        head.uri.path() == "/"
            && head.method != Method::GET
            && matches!(host, Host::Unknown(name) if name.contains('.'))
    }

    /// Refuses an unknown host name that may start with a bucket: its path may be a key, or a bucket and a key. `created` is
    /// the bucket that the request would create.
    pub async fn check(&self, header: &str, created: Option<&str>, user: &User, store: &Store) -> Result<()> {
        let Host::Unknown(name) = self.parse(header) else { return Ok(()) };
        let starts = name.match_indices('.').map(|(at, _)| &name[..at]);
        let starts = Vec::from_iter(starts.filter(|start| is_bucket_name(start)));
        if !self.domains.is_empty() && !starts.is_empty() {
            return Err(Code::InvalidRequest.because("this is no host name of the gateway: add it with `--domain`"));
        }
        if created.is_some_and(|bucket| starts.contains(&bucket)) {
            let text = "the host name starts with this bucket, so the gateway would refuse all further requests";
            return Err(Code::InvalidRequest.because(format!("{text}: give the gateway its name with `--domain`")));
        }
        let key = (user.name.clone(), name.clone());
        if starts.is_empty() || self.plain.lock().get(&key).is_some_and(|since| since.elapsed() < PLAIN_TIME) {
            return Ok(());
        }
        let buckets = store.buckets_of(&user.session().await?)?;
        for start in starts {
            match buckets.get(start)?.head().await {
                Err(Error { code: Code::NoSuchBucket | Code::AccessDenied, .. }) => {}
                Err(error) => return Err(error),
                Ok(_) => {
                    return Err(
                        Code::InvalidRequest.because(format!("the host name starts with the bucket {start}: {CURE}"))
                    );
                }
            }
        }
        self.plain.lock().put(key, Instant::now());
        Ok(())
    }
}

impl S3Host for Hosts {
    fn parse_host_header<'a>(&'a self, header: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.parse(header) {
            Host::Bucket(bucket) => VirtualHost::new(header).with_bucket(bucket),
            Host::Gateway | Host::Unknown(_) => VirtualHost::new(header),
        })
    }
}

fn normalized(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Refuses a request whose parameters belong to another call than its path. Its bucket is then in the host name.
pub(super) fn check_call(operation: &str, uri: &Uri) -> Result<()> {
    let is_foreign = |name: &str, value: &str| match name {
        "x-id" => value != operation,
        _ => {
            operation == "ListBuckets"
                && !PARAMETERS_OF_LIST_BUCKETS.contains(&name)
                && !guard::is_amz(name)
                && !guard::is_custom(name)
        }
    };
    if guard::parameters(uri).any(|(name, value)| is_foreign(&name, &value)) {
        let text = format!("the path asks for {operation}, but the parameters do not: {CURE}");
        return Err(Code::InvalidRequest.because(text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_the_start_of_a_name_below_the_longest_domain() {
        let hosts = Hosts::new(&["Example.com".to_owned(), "s3.example.com.".to_owned()]);
        for header in ["s3.example.com", "EXAMPLE.com.:7280", "10.0.0.1:7280", "[::1]:7280"] {
            assert_eq!(hosts.parse(header), Host::Gateway, "{header}");
        }
        assert_eq!(hosts.parse("my.site.s3.example.com:80"), Host::Bucket("my.site".to_owned()));
        assert_eq!(hosts.parse("site.example.com"), Host::Bucket("site".to_owned()));
        assert_eq!(hosts.parse("site.myexample.com"), Host::Unknown("site.myexample.com".to_owned()));
    }

    #[test]
    fn parameters_of_another_call_are_refused() {
        let is_served = |operation, uri: &str| check_call(operation, &uri.parse().unwrap()).is_ok();
        assert!(is_served("ListBuckets", "/?prefix=a&max-buckets=1&x-id=ListBuckets&X-Amz-Expires=1"));
        assert!(is_served("ListObjectsV2", "/site?list-type=2"));
        assert!(!is_served("ListBuckets", "/?list-type=2"));
        assert!(!is_served("ListBuckets", "/?delimiter=%2F"));
        assert!(!is_served("CreateBucket", "/x.lock?x-id=PutObject"));
    }
}
