//! Real daemons stay below a cap on their memory while callers ask for far more, and read no answer (R87).

use std::convert::Infallible;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use futures_util::FutureExt as _;
use futures_util::stream::{self, FuturesUnordered, Stream, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use pando_client::{Client, XattrMode};
use pando_mon_client::{CLUSTER_HEADER, MonClient};
use pando_proto::mds::client_frame::Frame as SessionFrame;
use pando_proto::mds::operation::Op;
use pando_proto::mds::*;
use pando_proto::osd;
use pando_test_support::noise;
use pando_test_support::wait::wait_until_async;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;

use crate::cli::site::Site;

const MEMORY_CAP: usize = 3 << 29;
/// The requests or the answers of each flood have so many bytes together.
const FLOOD_BYTES: usize = 3 << 30;
const CONNECTIONS: usize = 8;
const BODY_BYTES: usize = 60_000;
const OBJECT_BYTES: usize = 4 << 20;
/// A daemon that has begun no answer for this time has reached its limits.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// A cluster with large answers to give.
struct Victim {
    site: Site,
    client: Client,
    /// The number of connections that carry a flood of calls.
    connections: usize,
}

impl Victim {
    async fn start() -> Self {
        let mut site = Site::start("--replicas 1 --expected-osds 1");
        site.start_osd("osd", "host");
        let client = Client::connect([&site.mons]).await.unwrap();
        client.create_dir("/dir").await.unwrap();
        for number in 0..40 {
            client.write(format!("/dir/{number}"), noise(number, BODY_BYTES)).await.unwrap();
        }
        client.write("/large", noise(0, OBJECT_BYTES)).await.unwrap();
        let file = client.create("/attributes").await.unwrap();
        file.set_xattr("user.large", noise(0, BODY_BYTES), XattrMode::Set).await.unwrap();
        file.close().await.unwrap();
        Self { site, client, connections: CONNECTIONS }
    }

    fn connect(&self, daemon: &str) -> Channel {
        pando_rpc::channel(&pando_rpc::tls::net_with(None).unwrap(), self.site.address(daemon)).unwrap()
    }

    /// Checks that a request is served alone, and also while the daemon is flooded with it. `bytes` is the size of the
    /// request or of its answer.
    async fn flood(&self, daemon: &str, path: &str, request: impl prost::Message, bytes: usize) {
        self.flood_with(daemon, path, request, bytes, FLOOD_BYTES / bytes).await;
    }

    async fn flood_with(&self, daemon: &str, path: &str, request: impl prost::Message, bytes: usize, count: usize) {
        let frame = encode(&request);
        let once = || stream::iter([frame.clone()]);
        let is_served = async || {
            let response = self.call(self.connect(daemon), path, once()).await?;
            let answer = response.into_body().collect().await.ok()?;
            let is_ok = answer.trailers()?["grpc-status"] == "0";
            Some(is_ok && answer.to_bytes().len().max(frame.len()) >= bytes)
        };
        wait_until_async(path, async || is_served().await == Some(true)).await;
        let channels = Vec::from_iter((0..self.connections).map(|_| self.connect(daemon)));
        let calls = channels.iter().cycle().take(count);
        let _unread = await_quiet(calls.map(|channel| self.call(channel.clone(), path, once()))).await;
        wait_until_async(path, async || is_served().await == Some(true)).await;
        self.check_memory(daemon, path);
    }

    /// Begins a call, and returns when its answer begins.
    async fn call(
        &self,
        mut channel: Channel,
        path: &str,
        frames: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Option<http::Response<Body>> {
        let body = StreamBody::new(frames.map(|frame| Ok::<_, Infallible>(Frame::data(frame))));
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(CLUSTER_HEADER, MetadataValue::from_bytes(&self.client.map().cluster_id));
        let mut request = http::Request::post(path).header("content-type", "application/grpc");
        request.headers_mut()?.extend(metadata.into_headers());
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.ok()?;
        channel.call(request.body(Body::new(body)).unwrap()).await.ok()
    }

    /// Returns the read of a whole object.
    async fn object_read(&self) -> osd::ReadRequest {
        let map = self.client.map();
        let ino = self.client.metadata("/large").await.unwrap().ino();
        let object = Some(osd::ObjectId { pool: map.data_pool().0, ino, index: 0, vintage: None });
        let map_epoch = map.epoch.0;
        let mut rank = namespace_service_client::NamespaceServiceClient::new(self.connect("rank"));
        let found = rank.read_file(ReadFileRequest { target: target("large"), ..Default::default() }).await;
        let generation = found.unwrap().into_inner().placement.unwrap().generation;
        osd::ReadRequest { object, length: OBJECT_BYTES as u64, map_epoch, generation, ..Default::default() }
    }

    /// Floods the streams of an OSD with reads of this length.
    async fn flood_streams(&self, length: u64) {
        let small = osd::ReadRequest { length, ..self.object_read().await };
        let request = |id| osd::ObjectRequest { id, call: Some(osd::object_request::Call::Read(small)) };
        let frames = vec![encode(&osd::ObjectFrame { requests: (0..128).map(request).collect() }); 16];
        let channels = Vec::from_iter((0..CONNECTIONS).map(|_| self.connect("osd")));
        let stream = |channel: &Channel| {
            self.call(channel.clone(), "/pando.osd.v1.ObjectService/Stream", stream::iter(frames.clone()))
        };
        let _unread = await_quiet(channels.iter().cycle().take(FLOOD_BYTES >> 24).map(stream)).await;
        // A read through the SDK shows that the OSD has worked off the flood, or still serves beside it.
        wait_until_async("a read beside the streams", async || self.client.read("/large").await.is_ok()).await;
        self.check_memory("osd", "streams");
    }

    fn check_memory(&self, daemon: &str, flood: &str) {
        let peak = self.site.peak_memory(daemon);
        println!("{flood}: {} MiB", peak >> 20);
        assert!(peak < MEMORY_CAP, "{flood} has taken {} MiB", peak >> 20);
    }
}

fn encode(message: &impl prost::Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len() as u32);
    message.encode(&mut frame).unwrap();
    frame.into()
}

/// Runs calls until no further answer begins. The result keeps all of them open.
async fn await_quiet<F: Future>(calls: impl Iterator<Item = F>) -> (FuturesUnordered<F>, Vec<F::Output>) {
    let mut calls = FuturesUnordered::from_iter(calls);
    let mut answers = Vec::new();
    while let Ok(Some(answer)) = tokio::time::timeout(QUIET_TIME, calls.next()).await {
        answers.push(answer);
    }
    (calls, answers)
}

fn target(path: &'static str) -> Option<Target> {
    Some(Target { base: 0, path: path.into() })
}

fn read_file() -> ReadFileRequest {
    ReadFileRequest { target: target("dir/0"), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/soak runs it"]
async fn r87_a_rank_keeps_its_memory_in_floods_of_calls() {
    let victim = Victim::start().await;
    let path = |method| format!("/pando.mds.v1.NamespaceService/{method}");
    victim.flood("rank", &path("ReadFile"), read_file(), BODY_BYTES).await;
    let xattr = GetXattrRequest { target: target("attributes"), name: "user.large".into(), ..Default::default() };
    victim.flood("rank", &path("GetXattr"), xattr, BODY_BYTES).await;
    let listing = ReaddirRequest { target: target("dir"), want_attrs: true, want_bodies: true, ..Default::default() };
    victim.flood("rank", &path("Readdir"), listing, 900_000).await;
    let batch = |op, count| BatchRequest { operations: vec![Operation { op: Some(op) }; count] };
    victim.flood("rank", &path("Batch"), batch(Op::ReadFile(read_file()), 4096), 15_000_000).await;
    // These requests are small, and grow when they are decoded.
    let empty = BatchRequest { operations: vec![Operation::default(); 4096] };
    victim.flood_with("rank", &path("Batch"), empty, 8192, 3000).await;
    let write =
        WriteFileRequest { target: target("none/file"), data: vec![1; BODY_BYTES].into(), ..Default::default() };
    victim.flood("rank", &path("Batch"), batch(Op::WriteFile(write), 250), 15_000_000).await;
}

/// One connection cannot exhaust the memory for answers, but its waiting calls can exhaust that for requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn r87_a_rank_serves_others_beside_one_connection_that_reads_nothing() {
    let victim = Victim { connections: 1, ..Victim::start().await };
    victim.flood_with("rank", "/pando.mds.v1.NamespaceService/ReadFile", read_file(), BODY_BYTES, 25_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/soak runs it"]
async fn r87_a_rank_keeps_its_memory_in_floods_of_sessions() {
    let victim = Victim::start().await;
    let map = victim.client.map();
    let mons = MonClient::new(pando_rpc::tls::net_with(None).unwrap(), vec![victim.site.mons.clone()]).unwrap();
    let frame = |frame| encode(&ClientFrame { frame: Some(frame) });
    let echo =
        frame(SessionFrame::Echo(Echo { items: vec![EchoItem { id: 1, payload: vec![1; OBJECT_BYTES].into() }] }));
    let reads = |first: u64| {
        let operation = Some(Operation { op: Some(Op::ReadFile(read_file())) });
        let request = |id| Request { id, subtree: 1, operation: operation.clone(), ..Default::default() };
        let requests = (first..first + 1000).map(request).collect();
        frame(SessionFrame::Requests(Requests { lowest_unanswered: first, map_epoch: map.epoch.0, requests }))
    };
    // The later reads arrive when the connections have taken all that they can. Their replies exhaust the share of the
    // user, until the rank closes these connections.
    let reads = (1..8000).step_by(1000).map(reads).collect();
    let floods = [("reads", reads, QUIET_TIME / 16), ("echoes", vec![echo; 100], Duration::ZERO)];
    for (name, frames, gap) in floods {
        // The SDK would open a stream of its own for each session, which would replace that of the flood.
        let mut sessions = Vec::new();
        for _ in 0..CONNECTIONS {
            sessions.push(mons.register_with_nonce(None, name, &[], false).await.unwrap());
        }
        let calls = sessions.iter().map(|(client, map)| {
            let cluster_id = map.cluster_id.to_vec().into();
            let hello = Hello { cluster_id, client_id: client.0, map_epoch: map.epoch.0 };
            let frames = [vec![frame(SessionFrame::Hello(hello))], frames.clone()].concat();
            let frames = stream::iter(frames).then(move |frame| tokio::time::sleep(gap).map(|()| frame));
            victim.call(victim.connect("rank"), "/pando.mds.v1.SessionService/Stream", frames)
        });
        let (_, unread) = await_quiet(calls).await;
        assert!(unread.iter().flatten().filter(|it| !it.headers().contains_key("grpc-status")).count() == CONNECTIONS);
        // A session has no headers for each answer, so only the daemon's memory shows when it has reached its limits.
        let mut peak = 0;
        while peak < victim.site.peak_memory("rank").min(MEMORY_CAP) {
            peak = victim.site.peak_memory("rank");
            tokio::time::sleep(QUIET_TIME).await;
        }
        assert_eq!(victim.client.read("/dir/1").await.unwrap(), noise(1, BODY_BYTES));
        victim.check_memory("rank", name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/soak runs it"]
async fn r87_an_osd_keeps_its_memory_in_floods_of_calls() {
    let victim = Victim::start().await;
    let read = victim.object_read().await;
    let osd::ReadRequest { object, map_epoch, generation, .. } = read;
    victim.flood("osd", "/pando.osd.v1.ObjectService/Read", read, OBJECT_BYTES).await;
    victim.flood_streams(16 << 10).await;
    let session = victim.client.id().0;
    let mutation = Some(osd::Mutation { session, sequence: 100, generation, map_epoch, ..Default::default() });
    let write =
        osd::WriteRequest { object, mutation, offset: 0, data: noise(1, OBJECT_BYTES).into(), ..Default::default() };
    victim.flood("osd", "/pando.osd.v1.ObjectService/Write", write, OBJECT_BYTES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/soak runs it"]
async fn r87_an_osd_keeps_its_memory_in_streams_of_the_largest_reads() {
    Victim::start().await.flood_streams(pando_proto::MAX_STREAMED_BYTES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn r87_an_osd_does_not_decode_millions_of_empty_requests() {
    let victim = Victim::start().await;
    // Each request is an empty field 1.
    let requests = [0x0a, 0].repeat(pando_proto::MAX_MESSAGE_BYTES / 2);
    let frame = [&[0][..], &(requests.len() as u32).to_be_bytes(), &requests].concat();
    let call = victim.call(victim.connect("osd"), "/pando.osd.v1.ObjectService/Stream", stream::iter([frame.into()]));
    let answer = call.await.unwrap().into_body().collect().await.unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&answer).contains("a frame has up to 128 requests"));
    assert!(victim.site.peak_memory("osd") < MEMORY_CAP / 3);
}
