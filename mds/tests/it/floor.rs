//! Echo messages, which measure the transport alone.

use bytes::Bytes;
use pando_proto::mds::client_frame::Frame as Up;
use pando_proto::mds::server_frame::Frame as Down;
use pando_proto::mds::{Echo, EchoItem};

use crate::harness::*;

#[test]
fn an_echo_returns_every_item() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, 1 << 20).await;
        let mut client = rank.connect(1).await;
        let items: Vec<_> = (0..64).map(|id| EchoItem { id, payload: Bytes::from(vec![id as u8; 200]) }).collect();
        client.raw(Up::Echo(Echo { items: items.clone() })).await;
        let mut back = Vec::new();
        while back.len() < items.len() {
            match client.next_frame().await {
                Ok(Some(Down::Echo(echo))) => back.extend(echo.items),
                // The rank asks for the handles of the session (R19).
                Ok(Some(Down::KeepAlive(_))) => {}
                other => panic!("an echo, not {other:?}"),
            }
        }
        assert_eq!(back, items);
        rank.stop().await;
    });
}
