//! The limits of each user for sessions, locks, open files and answers (R87, R88).

use pando_client::{Cache, CacheOptions, Caller, FileLock, LockKind};
use pando_mds_core::leases::MAX_LOG_ENTRIES;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Outcome;
use pando_proto::mds::{
    Acquire, BatchRequest, LeaseRequest, LogEntries, LogEntry, MkdirRequest, Operation, ReadFileRequest, Target,
    lease_request,
};
use pando_proto::{MAX_MESSAGE_BYTES, Reason};

use super::modified_client::ModifiedClient;
use super::*;

async fn with_two_users(setting: &str, test: impl AsyncFnOnce(&Site)) {
    with_site(async |site| {
        let admin = site.cluster.admin().admin();
        wait_until_async("all daemons know the limit", async || admin.set_setting(setting, "2").await.is_ok()).await;
        // The rank refuses these users until it has the map with the limit.
        for name in ["one", "other"] {
            site.add_user(name, false).await;
        }
        test(site).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn r88_a_user_has_a_limit_for_sessions() {
    with_two_users("max_sessions_per_user", async |site| {
        let mut sessions = Vec::new();
        for name in ["one", "one", "other", "admin.root", "admin.root", "admin.root"] {
            sessions.push(site.connect(name).await.unwrap());
        }
        assert!(site.connect("one").await.unwrap_err().to_string().contains("max_sessions_per_user"));
        sessions.remove(0).close().await.unwrap();
        site.connect("one").await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn r88_a_user_has_a_limit_for_open_files_in_all_its_sessions() {
    with_two_users("max_open_files_per_user", async |site| {
        let mut files = Vec::new();
        for (number, name) in ["one", "one", "other", "other"].into_iter().enumerate() {
            files.push(site.connect(name).await.unwrap().create(format!("/{number}")).await.unwrap());
        }
        let client = site.connect("one").await.unwrap();
        assert_eq!(client.create("/more").await.unwrap_err().errno(), Errno::EMFILE);
        files.remove(0).close().await.unwrap();
        // A close does not wait for the rank.
        wait_until_async("the user has room", async || client.create("/more").await.is_ok()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn r88_a_user_has_a_limit_for_the_locks_of_a_file() {
    with_two_users("max_locks_per_user", async |site| {
        let mut caches = Vec::new();
        for name in ["one", "one", "other"] {
            caches.push(Cache::start(site.connect(name).await.unwrap(), CacheOptions::default(), None).await.unwrap());
        }
        caches[0].client().write("/file", "").await.unwrap();
        let ino = caches[0].client().metadata("/file").await.unwrap().ino();
        let mut refusals = Vec::new();
        for (step, cache) in [0, 0, 0, 1, 2].into_iter().enumerate() {
            let start = 2 * step as u64;
            let lock = FileLock { kind: LockKind::Read.into(), start, end: start, ..FileLock::default() };
            refusals
                .push(caches[cache].inode(ino, Caller::default()).lock(lock, false).await.err().map(|it| it.errno()));
        }
        assert_eq!(refusals, [None, None, Some(Errno::ENOLCK), Some(Errno::ENOLCK), None]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn r87_a_batch_ends_where_its_answer_is_full() {
    with_site(async |site| {
        site.add_user("one", false).await;
        let client = site.connect("one").await.unwrap();
        client.write("/file", &LARGE[..60_000]).await.unwrap();
        let target = |path: &'static str| Some(Target { base: 0, path: path.into() });
        let read = Op::ReadFile(ReadFileRequest { target: target("file"), ..Default::default() });
        let mut operations = vec![Operation { op: Some(read) }; 4095];
        operations
            .push(Operation { op: Some(Op::Mkdir(MkdirRequest { target: target("dir"), ..Default::default() })) });
        let mut rank = NamespaceServiceClient::new(site.channel("one", "pando.mds.v1"))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let results = rank.batch(BatchRequest { operations }).await.unwrap().into_inner().results;
        let answered = results.iter().take_while(|it| matches!(it.result, Some(Outcome::ReadFile(_)))).count();
        assert!((250..280).contains(&answered) && results.len() == 4096, "{answered}");
        for result in &results[answered..] {
            let Some(Outcome::Error(status)) = result.result.clone() else { panic!("{result:?}") };
            assert_eq!(Error::from_rpc_status(status).reason, Reason::TooLarge);
        }
        assert_eq!(client.metadata("/dir").await.unwrap_err().errno(), Errno::ENOENT);

        let empty = BatchRequest { operations: vec![Operation::default(); 200_000] };
        assert!(rank.batch(empty).await.unwrap_err().message().contains("too many parts"));
    })
    .await;
}

#[tokio::test]
async fn r87_a_lease_stream_ends_with_a_request_that_the_rank_refuses() {
    with_site(async |site| {
        site.add_user("ci", false).await;
        let large = Acquire { name: vec![1; 1 << 20].into(), ..Acquire::default() };
        let long = LogEntries { entries: vec![LogEntry::default(); MAX_LOG_ENTRIES + 1] };
        for (request, expected) in [
            (Some(lease_request::Request::Acquire(large)), "too large"),
            (Some(lease_request::Request::Log(long)), "too many"),
            (None, "unknown kind"),
        ] {
            let stream = ModifiedClient::connect(site).await.attach(ROOT_SUBTREE, &[]).await;
            let status = stream.refusal(LeaseRequest { request }).await;
            assert!(status.message().contains(expected), "{status}");
        }
    })
    .await;
}
