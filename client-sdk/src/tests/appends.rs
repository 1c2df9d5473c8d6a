//! Appends to a file that is truncated at the same time (R22, R23).

use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Osd, Pg, Pool};
use pando_proto::ids::DATA_POOL;
use pando_proto::mds::{
    Attr, DataHome, GrantSizeResponse, OpenResponse, Placement, ReportSizeResponse, WriteResponse, operation::Op,
    operation_result::Result as Answer,
};
use pando_proto::osd::object_service_server::{ObjectService, ObjectServiceServer};
use pando_proto::osd::{
    ListCopiesRequest, ListCopiesResponse, ListRequest, ListResponse, ReadRequest, ReadResponse, StatRequest,
    StatResponse, TrimRequest, TrimResponse, WriteRequest,
};
use pando_proto::{Error as ProtoError, OsdId, PgId, Reason};
use pando_rpc::{Net, Shutdown, TcpNet};
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use super::fake::{self, Act, Fake, Seen};
use super::{attr, correct, op};
use crate::{Client, File, OpenOptions};

/// A write that an OSD has accepted: (generation, offset, data).
pub type Written = (u64, u64, String);

/// An OSD whose objects were truncated under a generation. It refuses writes of older generations.
#[derive(Clone)]
struct Objects {
    trimmed: u64,
    written: Arc<Mutex<Vec<Written>>>,
}

#[tonic::async_trait]
impl ObjectService for Objects {
    type StreamStream = futures_util::stream::Empty<Result<pando_proto::osd::ObjectReplyFrame, Status>>;

    async fn stream(
        &self,
        _: Request<tonic::Streaming<pando_proto::osd::ObjectFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn write(&self, request: Request<WriteRequest>) -> Result<Response<pando_proto::osd::WriteResponse>, Status> {
        let WriteRequest { mutation, offset, data, .. } = request.into_inner();
        let generation = mutation.unwrap().generation;
        if generation < self.trimmed {
            return Err(ProtoError::new(Reason::StaleGeneration, "trimmed").to_tonic());
        }
        self.written.lock().push((generation, offset, String::from_utf8(data.to_vec()).unwrap()));
        Ok(Response::new(pando_proto::osd::WriteResponse { size: 1 }))
    }

    async fn thin(
        &self,
        _: Request<pando_proto::osd::ThinRequest>,
    ) -> Result<Response<pando_proto::osd::ThinResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn trim(&self, _: Request<TrimRequest>) -> Result<Response<TrimResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    /// All objects are holes.
    async fn read(&self, _: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        Ok(Response::new(ReadResponse::default()))
    }

    async fn stat(&self, _: Request<StatRequest>) -> Result<Response<StatResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list_copies(&self, _: Request<ListCopiesRequest>) -> Result<Response<ListCopiesResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }
}

pub struct Osds {
    objects: Objects,
    address: String,
    shutdown: Shutdown,
}

impl Drop for Osds {
    fn drop(&mut self) {
        self.shutdown.stop();
    }
}

impl Osds {
    pub async fn start(trimmed: u64) -> Self {
        let net: Arc<dyn Net> = Arc::new(TcpNet);
        let listener = pando_rpc::bind(&net, "127.0.0.1:0".parse().unwrap()).await.unwrap();
        let (address, shutdown) = (listener.local.to_string(), Shutdown::default());
        let objects = Objects { trimmed, written: Arc::default() };
        let routes = tonic::service::Routes::new(ObjectServiceServer::new(objects.clone()));
        tokio::spawn(pando_rpc::serve(listener, routes, shutdown.clone()));
        Self { objects, address, shutdown }
    }

    pub fn add_to(&self, mut map: ClusterMap) -> ClusterMap {
        map.osds.insert(OsdId(1), Osd { address: self.address.clone(), up: true, ..Osd::default() });
        map.pools.insert(DATA_POOL, Pool { pg_count: 1, ..Pool::default() });
        map.pgs.insert(PgId { pool: DATA_POOL, index: 0 }, Pg { members: vec![OsdId(1)], ..Pg::default() });
        map
    }

    pub fn written(&self) -> Vec<Written> {
        self.objects.written.lock().clone()
    }
}

/// Attributes and placement of a file that was truncated `cuts` times.
pub fn state(cuts: u64, size: u64) -> (Option<Attr>, Option<Placement>) {
    let placement = Placement {
        losses_before: 0,
        spared_until: 0,
        home: DataHome::Objects.into(),
        inline_version: 1,
        generation: 1 + 2 * cuts,
        pool: DATA_POOL.0,
        object_size: 1 << 20,
        max_size: 1 << 20,
        truncate_seq: cuts,
        token_epoch: 1,
        token: None,
        shared: None,
    };
    (Some(Attr { size, version: 1 + cuts, ..attr() }), Some(placement))
}

fn appended(cuts: u64, offset: u64) -> Answer {
    let (attr, placement) = state(cuts, offset);
    Answer::Write(WriteResponse { written: false, attr, placement, offset })
}

/// The answer of a correct rank about a file that was truncated `cuts` times.
fn answer(seen: &Seen, cuts: u64, end: u64) -> Answer {
    let (attr, placement) = state(cuts, end);
    match op(seen) {
        Op::Open(_) => Answer::Open(OpenResponse { attr, placement, ..OpenResponse::default() }),
        Op::Write(_) => appended(cuts, end),
        Op::ReportSize(_) => Answer::ReportSize(ReportSizeResponse { attr, placement }),
        _ => correct(seen),
    }
}

async fn opened(client: &Client) -> Arc<File> {
    Arc::new(OpenOptions::new().append(true).open(client, "/log").await.unwrap())
}

fn append(file: &Arc<File>, data: &'static str) -> tokio::task::JoinHandle<crate::Result<u64>> {
    let file = Arc::clone(file);
    tokio::spawn(async move { file.append_at_end(data).await })
}

fn writes(seen: &[Seen]) -> Vec<u64> {
    seen.iter().filter(|seen| matches!(op(seen), Op::Write(_))).map(|seen| seen.request.id).collect()
}

/// The first append gets offset 100. Then the file is truncated to 10 bytes, and the second append gets offset 10. The
/// answers arrive in the reverse order. `trimmed` is the generation that the OSD has when the first append writes.
async fn a_late_answer(trimmed: u64) -> Vec<Written> {
    let osds = Osds::start(trimmed).await;
    let (mut first, mut count) = (0, 0);
    let fake = Fake::start(move |seen| {
        let is_append = matches!(op(seen), Op::Write(_));
        count += u32::from(is_append);
        match (is_append, count) {
            (false, 0) => vec![Act::Answer(answer(seen, 0, 100))],
            (true, 1) => {
                first = seen.request.id;
                vec![]
            }
            (true, 2) => vec![Act::Answer(appended(1, 10))],
            // The second append is complete.
            (false, 2) => vec![Act::Answer(answer(seen, 1, 16)), Act::AnswerTo(first, appended(0, 100))],
            (true, 3) => vec![Act::Answer(appended(1, 16))],
            _ => vec![Act::Answer(answer(seen, 1, 21))],
        }
    })
    .await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let file = opened(&client).await;
    let late = append(&file, "first");
    fake.wait_seen(|seen| writes(seen).len() == 1).await;
    assert_eq!(append(&file, "second").await.unwrap().unwrap(), 10);
    assert_eq!(late.await.unwrap().unwrap(), 16, "the end by then");
    osds.written()
}

#[tokio::test]
async fn r22_an_append_that_overlaps_a_truncate_goes_to_the_new_end() {
    let (second, first) = ((3, 10, "second".to_owned()), (3, 16, "first".to_owned()));
    assert_eq!(a_late_answer(3).await, [second.clone(), first.clone()]);
    // A write under the old generation is deleted with the truncated data.
    assert_eq!(a_late_answer(1).await, [second, (1, 100, "first".to_owned()), first]);
}

#[tokio::test]
async fn r23_an_append_beyond_max_size_is_an_error() {
    let osds = Osds::start(1).await;
    let fake = Fake::start(|seen| {
        let Answer::Write(mut write) = appended(0, 1 << 20) else { panic!() };
        write.placement.as_mut().unwrap().max_size = 1 << 20;
        vec![Act::Answer(if matches!(op(seen), Op::Write(_)) { Answer::Write(write) } else { answer(seen, 0, 0) })]
    })
    .await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let error = append(&opened(&client).await, "x").await.unwrap().unwrap_err();
    assert!(error.message().contains("nothing may be written"), "{error}");
    assert_eq!(osds.written(), []);
}

/// A grant has no inode version. So the client compares the placements.
#[tokio::test]
async fn r22_a_late_grant_does_not_restore_the_old_placement() {
    let osds = Osds::start(1).await;
    let far = |cuts| {
        let placement = state(cuts, 0).1.map(|known| Placement { max_size: 1 << 22, ..known });
        Act::Answer(Answer::GrantSize(GrantSizeResponse { attr: None, placement }))
    };
    let (mut grant, mut reports) = (None, 0);
    let fake = Fake::start(move |seen| {
        reports += u32::from(matches!(op(seen), Op::ReportSize(_)));
        match (op(seen), grant) {
            (Op::GrantSize(_), None) => {
                grant = Some(seen.request.id);
                vec![]
            }
            (Op::GrantSize(_), _) => vec![far(1)],
            // The file is truncated after the first grant. The client knows this before the grant arrives.
            (Op::ReportSize(_), Some(grant)) if reports == 2 => {
                let Act::Answer(late) = far(0) else { panic!() };
                vec![Act::Answer(answer(seen, 1, 10)), Act::AnswerTo(grant, late)]
            }
            _ => vec![Act::Answer(answer(seen, reports.min(1).into(), 10))],
        }
    })
    .await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let file = Arc::new(OpenOptions::new().write(true).open(&client, "/log").await.unwrap());
    let write = tokio::spawn({
        let file = Arc::clone(&file);
        async move { file.write_at((1 << 20) + 5, "far").await }
    });
    fake.wait_seen(|seen| seen.iter().any(|seen| matches!(op(seen), Op::GrantSize(_)))).await;
    file.write_at(0, "near").await.unwrap();
    write.await.unwrap().unwrap();
    let (near, far) = (|generation| (generation, 0, "near".to_owned()), (3, 5, "far".to_owned()));
    assert_eq!(osds.written(), [near(1), near(3), far]);
}
