//! Fences of databases in a bucket, and the checks of a bucket (R52).

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use object_store::aws::AmazonS3Builder;
use object_store::memory::InMemory;
use pando_osd::bucket::{Bucket as _, S3Bucket};
use pando_osd::engine::{Change, Engine, EngineError, Transaction};
use pando_proto::{PgId, PoolId};
use pando_rpc::Shutdown;

const PG: PgId = PgId { pool: PoolId(2), index: 5 };

fn put(key: &'static str, value: &'static str) -> Transaction {
    Transaction { pg: PG, changes: vec![Change::Put { key: key.into(), value: value.into() }] }
}

fn in_memory() -> Arc<S3Bucket> {
    Arc::new(S3Bucket::new(Arc::new(InMemory::new()), "s3://bucket/prefix", [1; 16]))
}

fn open(bucket: &Arc<S3Bucket>) -> Arc<dyn Engine> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(Arc::clone(bucket).open(PG, false, false, Shutdown::default())).unwrap()
}

#[test]
fn r52_an_engine_cannot_commit_after_another_one_has_opened() {
    let bucket = in_memory();
    let first = open(&bucket);
    first.commit(&[put("key", "in time")]).unwrap();
    let _second = open(&bucket);
    assert!(matches!(first.commit(&[put("key", "late")]), Err(EngineError::Io(_))));
    assert_eq!(open(&bucket).get(PG, b"key").unwrap().unwrap(), "in time");
}

#[tokio::test]
async fn a_lost_database_is_not_replaced_by_an_empty_one() {
    let bucket = in_memory();
    for (must_exist, opens) in [(true, false), (true, false), (false, true), (true, true)] {
        assert_eq!(Arc::clone(&bucket).open(PG, must_exist, false, Shutdown::default()).await.is_ok(), opens);
    }
}

#[tokio::test]
async fn a_prefix_belongs_to_one_cluster() {
    let store = Arc::new(InMemory::new());
    let check = |url, cluster, is_in_use| Arc::new(S3Bucket::new(store.clone(), url, [cluster; 16])).check(is_in_use);
    assert!(check("s3://b/a", 1, true).await.unwrap_err().message.contains("data of this cluster are not there"));
    check("s3://b/a", 1, false).await.unwrap();
    check("s3://b/a", 1, true).await.unwrap();
    assert!(check("s3://b/a", 2, false).await.unwrap_err().message.contains("belongs to cluster 0101"));
    check("s3://b", 2, false).await.unwrap();
}

/// Checks a bucket whose server refuses a PUT if `refuses` says so for its head and the number of earlier writes.
async fn check_server(refuses: fn(&str, u32) -> bool) -> Result<(), String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut writes = 0;
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > "\r\n".len() {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let (status, body) = match &head[..3] {
                "PUT" if refuses(&head, writes) => (412, String::new()),
                "GET" if head.contains("/cluster ") => (206, "01".repeat(16)),
                _ => (200, "<Result><Deleted><Key>key</Key></Deleted></Result>".to_owned()),
            };
            writes += u32::from(head.starts_with("PUT") && status == 200);
            let headers =
                format!("etag: \"{writes}\"\r\ncontent-range: bytes 0-31/32\r\ncontent-length: {}", body.len());
            let _ = write!(stream.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}\r\n\r\n{body}");
        }
    });
    #[allow(deprecated, reason = "aws-lc, which has post-quantum algorithms, adds minutes to a build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = AmazonS3Builder::new().with_endpoint(endpoint).with_allow_http(true).with_skip_signature(true);
    let bucket = S3Bucket::new(Arc::new(builder.with_bucket_name("b").build().unwrap()), "s3://b", [1; 16]);
    Arc::new(bucket).check(true).await.map_err(|error| error.message)
}

#[tokio::test]
async fn a_server_has_to_obey_both_conditions_with_or_without_quotes() {
    let ignores_all = check_server(|_, _| false).await;
    let ignores_etags = check_server(|head, writes| writes > 0 && head.contains("if-none-match")).await;
    for outcome in [ignores_all, ignores_etags] {
        assert!(outcome.clone().unwrap_err().contains("ignores conditional writes"), "{outcome:?}");
    }
    check_server(|head, writes| writes > 0 && !head.contains(&format!("if-match: {writes}"))).await.unwrap();
}
