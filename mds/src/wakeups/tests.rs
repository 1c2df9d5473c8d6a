use futures_util::FutureExt as _;
use pando_cluster_map::{Decision, Pg, RankInfo, Session, Standing, Subtree, Transaction, TransactionId};
use pando_proto::ids::DATA_POOL;
use pando_proto::{PgId, Rank};

use super::concerns::MAX_MISSED_MAPS;
use super::*;

const SUBTREES: u64 = 1000;

/// Actors whose subtrees form a tree: that with the id n is below that with the id n / 10, or below the root.
struct Actors {
    wakeups: Rc<Wakeups>,
    alarms: Vec<Alarm>,
    map: ClusterMap,
}

fn below(parent: u64) -> Subtree {
    Subtree { parent: Some(SubtreeId(parent)), ..Subtree::default() }
}

fn entry(map: &mut ClusterMap, id: u64) -> &mut Subtree {
    map.subtrees.get_mut(&SubtreeId(id)).unwrap()
}

impl Actors {
    fn asleep() -> Self {
        let mut map = ClusterMap::default();
        map.subtrees.extend((1..=SUBTREES).map(|id| (SubtreeId(id), below((id / 10).max(1)))));
        entry(&mut map, 1).parent = None;
        let wakeups = Rc::new(Wakeups::new(Arc::new(map.clone())));
        let alarms = map.subtrees.keys().map(|id| wakeups.subscribe(*id)).collect();
        let mut actors = Self { wakeups, alarms, map };
        assert_eq!(actors.woken_by(|_| {}).len() as u64, SUBTREES);
        actors
    }

    /// Returns the actors that a change wakes. They go to sleep again, and know no session.
    fn woken_by<T>(&mut self, change: impl FnOnce(&mut ClusterMap) -> T) -> Vec<u64> {
        change(&mut self.map);
        self.map.epoch.0 += 1;
        self.wakeups.wake_for(Arc::new(self.map.clone()));
        let woken = self.alarms.iter().filter(|alarm| alarm.rings().now_or_never().is_some());
        let woken = Vec::from_iter(woken.map(|alarm| alarm.subtree.0));
        for id in &woken {
            self.wakeups.sleep(SubtreeId(*id), self.map.epoch, Vec::new());
        }
        woken
    }
}

#[test]
fn r70_a_session_wakes_only_the_actors_that_know_it() {
    let mut actors = Actors::asleep();
    let client = ClientId(1);
    assert_eq!(actors.woken_by(|map| map.sessions.insert(client, Session::default())), [0; 0]);
    actors.wakeups.sleep(SubtreeId(7), actors.map.epoch, vec![client]);
    assert_eq!(actors.woken_by(|map| map.sessions.insert(ClientId(2), Session::default())), [0; 0]);
    assert_eq!(actors.woken_by(|map| map.sessions.remove(&ClientId(2))), [0; 0]);
    assert_eq!(actors.woken_by(|map| map.sessions.remove(&client)), [7]);
}

#[test]
fn r70_a_subtree_wakes_its_parents_and_those_that_inherit_from_it() {
    let mut actors = Actors::asleep();
    assert_eq!(actors.woken_by(|map| entry(map, 1).epoch.0 += 1), [1]);
    assert_eq!(actors.woken_by(|map| entry(map, 25).move_id = 1), [2, 25]);
    assert_eq!(actors.woken_by(|map| map.subtrees.insert(SubtreeId(5000), below(30))), [30]);
    assert_eq!(actors.woken_by(|map| map.subtrees.remove(&SubtreeId(999))), [99, 999]);
    let held = actors.woken_by(|map| entry(map, 25).standing = Standing::Held(1));
    assert_eq!(held, Vec::from_iter([2, 25].into_iter().chain(250..260)));
    let renamed = actors.woken_by(|map| entry(map, 25).parent = Some(SubtreeId(3)));
    assert_eq!(renamed, Vec::from_iter([2, 3, 25].into_iter().chain(250..260)));
}

#[test]
fn r18_a_transaction_wakes_the_participants_that_have_not_finished_it() {
    let id = TransactionId { coordinator: SubtreeId(4), epoch: Epoch(1), number: 1 };
    let (participants, finished) = ([4, 8].map(SubtreeId).into(), [SubtreeId(4)].into());
    let transaction = Transaction { decision: Decision::Aborted, participants, finished };
    assert_eq!(Actors::asleep().woken_by(|map| map.transactions.insert(id, transaction)), [8]);
}

#[test]
fn r70_ranks_settings_losses_and_the_age_of_their_maps_wake_all_actors() {
    let mut actors = Actors::asleep();
    let lost = Pg { forgiven: 1, loss_number: 1, ..Pg::default() };
    let counts = [
        actors.woken_by(|map| map.ranks.insert(Rank(0), RankInfo::default())),
        actors.woken_by(|map| map.settings.insert("inline_limit".into(), "1".into())),
        actors.woken_by(|map| map.pgs.insert(PgId { pool: DATA_POOL, index: 0 }, lost)),
        actors.woken_by(|map| map.epoch.0 += MAX_MISSED_MAPS),
    ];
    assert_eq!(counts.map(|woken| woken.len() as u64), [SUBTREES; 4]);
}

#[test]
fn r70_an_actor_with_a_message_or_with_another_map_gets_the_next_one() {
    let mut actors = Actors::asleep();
    for id in [3, 4, 5] {
        actors.wakeups.stay_awake(SubtreeId(id));
    }
    actors.wakeups.sleep(SubtreeId(4), Epoch(actors.map.epoch.0 - 1), Vec::new());
    actors.wakeups.sleep(SubtreeId(5), Epoch(actors.map.epoch.0 + 1), Vec::new());
    assert_eq!(actors.woken_by(|_| {}), [3, 4, 5]);
    assert_eq!(actors.woken_by(|_| {}), [0; 0]);
}
