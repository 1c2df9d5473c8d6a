use pando_cluster_map::{Lineage, Session, Subtree};
use pando_proto::access::Identity;
use pando_proto::mon::{Snapshot, TokenKey};
use pando_proto::random::mix;
use pando_proto::{Ino, SubtreeId};

use super::*;

const OWN: ClientId = ClientId(3);

/// A stream, and the map of its receiver.
struct Stream {
    follower: Follower,
    map: ClusterMap,
}

impl Stream {
    /// The forms are 0 for whole maps, 1 for the changes of sessions, and 2 for differences.
    fn new(recipient: Recipient, reduced_for: Option<ClientId>, form: u8) -> Self {
        let follower = Follower {
            recipient,
            reduced_for,
            accepts_differences: form == 2,
            accepts_session_changes: form >= 1,
            have: Epoch(0),
            common_part: None,
        };
        Self { follower, map: ClusterMap::default() }
    }

    /// Receives the newest map, and returns the length of the response.
    fn receive(&mut self, feed: &MapFeed) -> usize {
        let bytes = feed.newest.borrow().response_for(&mut self.follower).concat();
        let response = WatchMapResponse::decode(&bytes[..]).unwrap();
        assert!(self.follower.accepts_differences || response.difference.is_none());
        assert!(self.follower.accepts_session_changes || response.session_changes.is_none());
        for (secret, is_allowed) in
            [(b"the key", self.follower.recipient.daemon.is_some()), (b"a nonce", !self.follower.recipient.is_client)]
        {
            assert!(is_allowed || !bytes.windows(secret.len()).any(|window| window == secret), "R73, R76");
        }
        self.map = self.map.after_response(&response).unwrap();
        bytes.len()
    }

    /// Begins another stream for the same receiver.
    fn reconnect(&mut self, feed: &MapFeed) {
        self.follower.common_part = self.follower.reduced_for.and_then(|_| feed.shared_part_of(self.map.version()));
    }
}

fn empty_map() -> ClusterMap {
    let mut map = ClusterMap { cluster_id: [1; 16], feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    map.history.era = 7;
    map
}

fn publish(feed: &MapFeed, map: &mut ClusterMap) {
    map.epoch = Epoch(map.epoch.0 + 1);
    feed.publish(Arc::new(map.clone()));
}

fn add_session(map: &mut ClusterMap, id: u64) {
    let session = Session { identity: "user".into(), nonce: b"a nonce".into(), since: map.epoch, ..Session::default() };
    map.sessions.insert(ClientId(id), session);
    map.next_client_id += 1;
}

fn add_subtree(map: &mut ClusterMap, id: u64) {
    let (child, epoch) = (SubtreeId(id), map.epoch);
    map.subtrees.insert(child, Subtree { root: Ino::ROOT, epoch, ..Subtree::default() });
    let (child_fence, child_root) = (epoch, Ino::ROOT);
    map.lineage.push(Lineage {
        child,
        parent: child,
        epoch,
        merged: false,
        child_fence,
        child_root,
        is_settled: false,
    });
}

fn add_snapshot(map: &mut ClusterMap, number: u64) {
    let snapshot = Snapshot { number: number as u32, created: map.epoch.0 as i64, ..Snapshot::default() };
    Arc::make_mut(map.snapshots.get_or_insert_default()).by_number.insert(snapshot.number, snapshot);
}

#[test]
fn r70_each_form_of_a_stream_adds_up_to_the_map_that_its_receiver_may_see() {
    let daemon = Recipient { is_client: false, daemon: Some(Identity { name: "osd.a".into(), ..Identity::default() }) };
    let recipients = [Recipient::default(), Recipient { is_client: true, daemon: None }, daemon];
    for seed in 0..10_u64 {
        let mut draws = seed << 32..;
        let mut below = |limit: u64| mix(draws.next().unwrap()) % limit;
        let mut streams = Vec::new();
        for recipient in &recipients {
            for reduced_for in [None, Some(OWN)] {
                streams.extend((0..3).map(|form| Stream::new(recipient.clone(), reduced_for, form)));
            }
        }
        let mut map = empty_map();
        let feed = MapFeed::new(Arc::new(map.clone()));
        for _ in 0..150 {
            let id = 1 + below(8);
            match below(12) {
                0..3 => add_session(&mut map, id),
                3..6 => drop(map.sessions.remove(&ClientId(id))),
                6 => add_subtree(&mut map, id),
                7 => drop(map.subtrees.remove(&SubtreeId(id))),
                8 => map.lineage.retain(|entry| entry.child.0 != id),
                9 => add_snapshot(&mut map, id),
                10 => map.token_key = Some(TokenKey { secret: "the key".into(), since_epoch: id }),
                _ => {
                    let revoked = &mut Arc::make_mut(&mut map.access).revoked_names;
                    if !revoked.remove("osd.a") {
                        revoked.insert("osd.a".into());
                    }
                }
            }
            publish(&feed, &mut map);
            for stream in &mut streams {
                match below(8) {
                    0..3 => continue,
                    3 => stream.reconnect(&feed),
                    _ => {}
                }
                stream.receive(&feed);
                let Follower { recipient, reduced_for, .. } = &stream.follower;
                let whole = recipient.map_for(&map, *reduced_for);
                assert_eq!(stream.map, ClusterMap::from_proto(&whole).unwrap(), "seed {seed}");
            }
        }
    }
}

#[test]
fn r70_a_change_of_a_large_map_takes_few_bytes() {
    let mut map = empty_map();
    for id in 1..=1000 {
        for add in [add_session, add_subtree, add_snapshot] {
            add(&mut map, id);
        }
    }
    let feed = MapFeed::new(Arc::new(map.clone()));
    publish(&feed, &mut map);
    let mut streams = [None, Some(OWN)].map(|reduced_for| Stream::new(Recipient::default(), reduced_for, 2));
    for stream in &mut streams {
        assert!(stream.receive(&feed) > 10_000);
    }
    let changes: [fn(&mut ClusterMap, u64); 5] = [
        add_session,
        add_subtree,
        add_snapshot,
        |map, _| drop(map.subtrees.remove(&SubtreeId(500))),
        |map, _| map.lineage.retain(|entry| entry.child.0 > 1),
    ];
    for change in changes {
        change(&mut map, 1001);
        publish(&feed, &mut map);
        streams[1].reconnect(&feed);
        let lengths = streams.each_mut().map(|stream| stream.receive(&feed));
        assert!(lengths.iter().all(|length| *length < 200), "{lengths:?}");
    }
}

#[test]
fn r57_a_stream_continues_only_a_map_of_the_same_era_and_feature_level() {
    let mut map = empty_map();
    let feed = MapFeed::new(Arc::new(map.clone()));
    publish(&feed, &mut map);
    assert!(feed.shared_part_of(map.version()).is_some());
    assert!(feed.shared_part_of(MapVersion { era: 8, ..map.version() }).is_none());
    map.feature_level -= 1;
    publish(&feed, &mut map);
    assert!(feed.shared_part_of(map.version()).is_none());
}
