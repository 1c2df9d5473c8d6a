//! [`Wakeups`]: the choice of the actors that a new map wakes (R70).
//!
//! An actor takes the rank's newest map before each message and each turn, so it never acts on an older one. It needs a
//! wake-up only if a map calls for work while nothing else happens. So an actor that is idle after a map goes to sleep,
//! until its next message, or until a map concerns its subtree or ends a session that it knows.

mod concerns;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mon_client::MapWatch;
use pando_proto::{ClientId, Epoch, SubtreeId};
use tokio::sync::Notify;

use concerns::Concerned;

/// See the [module](self).
pub(crate) struct Wakeups {
    /// The last map for which actors were woken. No change up to this map concerns a sleeping actor.
    map: RefCell<Arc<ClusterMap>>,
    actors: RefCell<BTreeMap<SubtreeId, Subscriber>>,
}

struct Subscriber {
    signal: Rc<Notify>,
    /// Set while the actor sleeps: the sessions for which it keeps something.
    sleeps_with: Option<Vec<ClientId>>,
}

/// The wake-ups of one actor, which its supervisor passes on.
pub(crate) struct Alarm {
    wakeups: Rc<Wakeups>,
    subtree: SubtreeId,
    signal: Rc<Notify>,
}

impl Wakeups {
    pub fn new(map: Arc<ClusterMap>) -> Self {
        Self { map: RefCell::new(map), actors: RefCell::default() }
    }

    /// Wakes actors for each new map. Never returns.
    pub async fn follow(self: Rc<Self>, mut maps: MapWatch) {
        self.wake_for(maps.current());
        loop {
            self.wake_for(maps.changed().await);
        }
    }

    /// Begins the wake-ups of an actor. Each map wakes it until it goes to sleep.
    pub fn subscribe(self: &Rc<Self>, subtree: SubtreeId) -> Alarm {
        let signal = Rc::new(Notify::new());
        self.actors.borrow_mut().insert(subtree, Subscriber { signal: Rc::clone(&signal), sleeps_with: None });
        Alarm { wakeups: Rc::clone(self), subtree, signal }
    }

    /// Lets an actor sleep that has the map of this epoch. With any other map than the last one here, it stays awake,
    /// because the next comparison could miss a change since its own map.
    pub fn sleep(&self, subtree: SubtreeId, epoch: Epoch, sessions: Vec<ClientId>) {
        if epoch == self.map.borrow().epoch {
            self.actors.borrow_mut().entry(subtree).and_modify(|actor| actor.sleeps_with = Some(sessions));
        }
    }

    /// Ends the sleep of an actor that has got a message.
    pub fn stay_awake(&self, subtree: SubtreeId) {
        self.actors.borrow_mut().entry(subtree).and_modify(|actor| actor.sleeps_with = None);
    }

    fn wake_for(&self, map: Arc<ClusterMap>) {
        let before = self.map.replace(Arc::clone(&map));
        let concerned = Concerned::by_change(&before, &map);
        for (subtree, actor) in self.actors.borrow_mut().iter_mut() {
            let are_live = |sessions: &[ClientId]| sessions.iter().all(|client| map.session_is_live(*client));
            if !actor.sleeps_with.as_deref().is_some_and(are_live) || concerned.contains(*subtree) {
                actor.sleeps_with = None;
                actor.signal.notify_one();
            }
        }
    }
}

impl Alarm {
    /// Waits for a map that the actor needs.
    pub async fn rings(&self) {
        self.signal.notified().await;
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.wakeups.actors.borrow_mut().remove(&self.subtree);
    }
}

#[cfg(test)]
mod tests;
