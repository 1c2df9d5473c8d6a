//! Number of requests for a whole file whose data are in objects (R19, R23).

use bytes::Bytes;
use pando_proto::Reason;
use pando_proto::mds::{
    CloseResponse, GrantSizeResponse, OpenResponse, ReadFileResponse, ReportSizeResponse, operation::Op,
    operation_result::Result as Answer,
};
use tokio::io::AsyncWriteExt as _;

use super::appends::{Osds, state};
use super::fake::{self, Act, Fake, Seen};
use super::{correct, error, has_close, op};
use crate::OpenOptions;

const LENGTH: usize = 100_000;

/// The answer of a correct rank about a file that was truncated `cuts` times. The file has 10 bytes.
fn answer(seen: &Seen, cuts: u64, granted: bool) -> Answer {
    let (attr, placement) = state(cuts, 10);
    match op(seen) {
        Op::Open(_) => Answer::Open(OpenResponse { attr, placement, granted, ..OpenResponse::default() }),
        Op::ReadFile(_) => Answer::ReadFile(ReadFileResponse {
            attr,
            placement,
            body: None,
            in_snapshot: None,
            content: None,
            ..Default::default()
        }),
        Op::GrantSize(_) => Answer::GrantSize(GrantSizeResponse { attr: None, placement }),
        Op::ReportSize(_) => Answer::ReportSize(ReportSizeResponse { attr, placement }),
        _ => correct(seen),
    }
}

fn names(seen: &[Seen]) -> Vec<&'static str> {
    let name = |seen| match op(seen) {
        Op::Open(_) => "open",
        Op::GrantSize(_) => "grant",
        Op::ReportSize(_) => "report",
        Op::Close(close) if close.report.is_some() => "close with report",
        Op::Close(_) => "close",
        Op::ReadFile(_) => "read",
        Op::Reclaim(_) => "reclaim",
        other => panic!("not in these tests: {other:?}"),
    };
    seen.iter().map(name).collect()
}

#[tokio::test]
async fn a_file_in_objects_is_written_with_two_requests_and_read_with_one() {
    let osds = Osds::start(1).await;
    let fake = Fake::start(|seen| vec![Act::Answer(answer(seen, 0, true))]).await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let data = Bytes::from("x".repeat(LENGTH));
    client.write_bytes("/f", data.clone()).await.unwrap();
    assert_eq!(names(&fake.seen()), ["open", "close with report"]);
    let Op::Close(close) = op(&fake.seen()[1]).clone() else { panic!() };
    assert_eq!(close.report.unwrap().size, LENGTH as u64);

    let mut options = OpenOptions::new();
    let mut file = options.write(true).create(true).size_hint(LENGTH as u64).open(&client, "/f").await.unwrap();
    for part in data.chunks(30_000) {
        file.write_all(part).await.unwrap();
    }
    file.close().await.unwrap();
    assert_eq!(names(&fake.seen()[2..]), ["open", "close with report"]);

    let written = client.write_many((0..20).map(|number| (format!("/{number}"), data.clone()))).await;
    assert!(written.into_iter().all(|written| written.is_ok()));
    assert_eq!(fake.seen().len(), 4 + 2 * 20);
    assert_eq!(osds.written().len(), 2 + 20);
    assert_eq!(client.read("/f").await.unwrap(), [0; 10][..]);
    assert_eq!(names(&fake.seen()[44..]), ["read"]);
}

#[tokio::test]
async fn r23_a_file_that_was_truncated_before_its_close_is_written_again() {
    let osds = Osds::start(1).await;
    let mut closes = 0;
    let fake = Fake::start(move |seen| {
        closes += u32::from(matches!(op(seen), Op::Close(_)));
        let (attr, placement) = state(1, 10);
        vec![Act::Answer(match op(seen) {
            Op::Close(_) if closes == 1 => Answer::Close(CloseResponse { report_ignored: true, attr, placement }),
            _ => answer(seen, 0, true),
        })]
    })
    .await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    client.write("/f", "x".repeat(LENGTH)).await.unwrap();
    assert_eq!(names(&fake.seen()), ["open", "close with report", "close with report"]);
    let generations: Vec<_> = osds.written().iter().map(|(generation, ..)| *generation).collect();
    assert_eq!(generations, [1, 3]);
}

#[tokio::test]
async fn r23_a_handle_without_a_grant_asks_before_it_writes_beyond_the_size() {
    let osds = Osds::start(1).await;
    let fake = Fake::start(|seen| vec![Act::Answer(answer(seen, 0, false))]).await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let file = OpenOptions::new().write(true).open(&client, "/f").await.unwrap();
    // Another writer has the grant that `max_size` shows. If it died, its bytes are still there.
    file.write_at(100, "far").await.unwrap();
    file.write_at(100, "far").await.unwrap();
    file.close().await.unwrap();
    let seen = fake.wait_seen(|seen| has_close(seen)).await;
    assert_eq!(names(&seen), ["open", "grant", "report", "report", "close"]);
}

#[tokio::test]
async fn r148_a_close_tells_whether_each_write_has_had_its_report() {
    for is_refused in [false, true] {
        let osds = Osds::start(1).await;
        let fake = Fake::start(move |seen| match op(seen) {
            Op::ReportSize(_) if is_refused => vec![Act::Answer(error(Reason::Corrupt))],
            _ => vec![Act::Answer(answer(seen, 0, true))],
        })
        .await;
        let (client, _map) = fake::client(osds.add_to(fake.map(1)));
        let file = OpenOptions::new().write(true).open(&client, "/f").await.unwrap();
        assert_eq!(file.write_at(0, "new").await.is_err(), is_refused);
        drop(file);
        let seen = fake.wait_seen(|seen| has_close(seen)).await;
        assert!(matches!(op(seen.last().unwrap()), Op::Close(close) if close.has_reported_all != is_refused));
    }
}

#[tokio::test]
async fn r19_a_new_owner_gets_the_handle_before_the_close_that_reports() {
    let osds = Osds::start(1).await;
    let mut reclaimed = false;
    let fake = Fake::start(move |seen| {
        reclaimed |= matches!(op(seen), Op::Reclaim(_));
        match (seen.stream, op(seen)) {
            (1, Op::Close(_)) => vec![Act::Break],
            (_, Op::Close(_)) if !reclaimed => vec![Act::Answer(error(Reason::ReclaimFirst))],
            _ => vec![Act::Answer(answer(seen, 0, true))],
        }
    })
    .await;
    let (client, _map) = fake::client(osds.add_to(fake.map(1)));
    let writer = client.clone();
    let writing = tokio::spawn(async move { writer.write("/f", "x".repeat(LENGTH)).await });
    // The stream breaks with the close, and a new process of the rank answers.
    fake.wait_seen(|seen| seen.len() == 1).await;
    fake.set_incarnation(2);
    writing.await.unwrap().unwrap();
    // The first owner may have closed the file already. Then the reclaim has opened it again.
    let seen = fake.wait_seen(|seen| names(seen).last() == Some(&"close")).await;
    let names = names(&seen);
    let reclaim = names.iter().position(|name| *name == "reclaim").expect("the handle is still open");
    let report = names.iter().rposition(|name| *name == "close with report");
    assert!(report > Some(reclaim), "{names:?}");
}
