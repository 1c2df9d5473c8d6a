use futures_util::FutureExt as _;
use pando_proto::osd::ReadResponse;
use proptest::prelude::*;

use super::*;
use crate::buffer::{LARGE_BYTES, is_aligned};

fn message(data: &Bytes) -> BulkMessage {
    BulkMessage::new(&ReadResponse { object_size: 9, ..ReadResponse::default() }, Some((1, data.clone())))
}

fn receive(parts: Vec<Bytes>, code: Option<Code>) -> Result<ReadResponse, Code> {
    let trailers = code.map(|code| Status::new(code, "").into_http::<()>().into_parts().0.headers);
    let received = decode(http::Response::new(BulkMessage(parts).into_body(trailers))).now_or_never().unwrap();
    received.map_err(|status| status.code())
}

#[test]
fn r134_the_large_field_arrives_without_a_copy() {
    let data = Bytes::from(vec![7; 30_000]);
    let received = receive(message(&data).0, Some(Code::Ok)).unwrap();
    assert_eq!(received.data.as_ptr(), data.as_ptr());
    assert_eq!(received, ReadResponse { data, object_size: 9, ..ReadResponse::default() });
}

#[test]
fn r180_a_changed_answer_counts_as_a_broken_connection() {
    let mut wire = message(&vec![7; 300].into()).0.concat();
    *wire.iter_mut().rfind(|byte| **byte == 9).unwrap() = 8;
    assert_eq!(receive(vec![wire.into()], Some(Code::Ok)), Err(Code::Unavailable));
}

#[test]
fn i10_frames_may_end_anywhere_but_a_part_is_no_answer() {
    let data = Bytes::from(vec![7; 300]);
    let wire = Bytes::from(message(&data).0.concat());
    for cut in 0..wire.len() {
        let whole = vec![wire.slice(..cut), wire.slice(cut..)];
        assert_eq!(receive(whole.clone(), Some(Code::Ok)).unwrap().data, data);
        assert_eq!(receive(whole.clone(), None), Err(Code::Unavailable));
        assert_eq!(receive(whole, Some(Code::Aborted)), Err(Code::Aborted));
        assert_eq!(receive(vec![wire.slice(..cut)], Some(Code::Ok)), Err(Code::Unavailable));
    }
    assert_eq!(receive(vec![wire.clone(), wire], Some(Code::Ok)), Err(Code::Unavailable));
}

#[test]
fn i10_a_dropped_wait_for_a_message_loses_no_bytes() {
    let data = Bytes::from(vec![7; 300]);
    let wire = Bytes::from(message(&data).0.concat());
    for cut in 0..wire.len() {
        let (sender, parts) = crate::queue::coalescing(2, 2);
        let mut messages = Messages::new(body_of(parts.flat_map(stream::iter), None), false);
        sender.push(wire.slice(..cut)).unwrap();
        assert!(messages.next::<ReadResponse>().now_or_never().is_none());
        sender.push(wire.slice(cut..)).unwrap();
        assert_eq!(messages.next::<ReadResponse>().now_or_never().unwrap().unwrap().unwrap().data, data);
    }
}

#[test]
fn r87_a_length_above_the_limit_is_refused_before_its_bytes_arrive() {
    let mut messages = Messages::new(BulkMessage(vec![vec![0, 0xff, 0, 0, 0].into()]).into_body(None), true);
    assert_eq!(messages.next::<()>().now_or_never().unwrap().unwrap_err().code(), Code::OutOfRange);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn r134_a_stream_keeps_its_messages_in_frames_of_any_size(
        pages in prop::collection::vec(0..100usize, 1..5),
        frames in prop::collection::vec(prop_oneof![1..20usize, 5000..600_000usize], 1..9),
    ) {
        let contents = Vec::from_iter(pages.iter().map(|pages| Bytes::from_iter((0..pages * 4096).map(|at| (at % 251) as u8))));
        let mut wire = Bytes::from(Vec::from_iter(contents.iter().flat_map(|data| message(data).0)).concat());
        let lengths = frames.into_iter().chain([20_000]).cycle();
        let parts = lengths.map_while(|length| (!wire.is_empty()).then(|| wire.split_to(length.min(wire.len()))));
        let mut messages = Messages::new(BulkMessage(parts.collect()).into_body(None), true);
        let mut next = || messages.next::<ReadResponse>().now_or_never().unwrap().unwrap();
        for content in contents {
            let data = next().unwrap().data;
            prop_assert!(data == content && (data.len() < LARGE_BYTES || is_aligned(&data)));
        }
        prop_assert_eq!(next(), None);
    }
}
