//! State of the targets of one request: the subtree that each target has reached, and the route to this subtree (R16).

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Crossing, Target, operation::Op};
use pando_proto::{Errno, Ino, MAX_PATH_BYTES, SubtreeId};

use super::routes::{Route, RouteCache, without_slash};
use crate::Error;

/// Longest path that the client accepts in a crossing. Symlinks may make a path longer than the caller's path.
const MAX_EXPANDED_PATH_BYTES: usize = 16 * MAX_PATH_BYTES;

/// State of one target of a request.
#[derive(Clone, Debug)]
struct TargetState {
    /// The subtree in which the path continues, as far as the client knows.
    subtree: SubtreeId,
    /// The version of the route that led to `subtree`. 0 if the client used no route.
    route_version: u64,
    /// The target that the caller gave.
    original: Target,
    /// The present path is the end of the original path: it was resolved through directories only, without symlinks and
    /// `..`. Only such a path gives a route that the client may remember.
    is_suffix: bool,
    /// The last time at which a directory on the part of the path that lies behind was placed (R163).
    path_time: i64,
}

/// The targets of a request, at most two, and the subtree to ask next.
#[derive(Clone, Debug)]
pub(super) struct Targets {
    states: [Option<TargetState>; 2],
    next_subtree: SubtreeId,
}

impl Default for Targets {
    fn default() -> Self {
        Self { states: [None, None], next_subtree: ROOT_SUBTREE }
    }
}

impl Targets {
    /// Prepares an operation for its first send. Absolute paths begin at the longest remembered route, or at the root.
    /// Paths that begin at an inode number begin in the subtree `start`.
    pub fn begin(op: &mut Op, start: SubtreeId, routes: &RouteCache, map: &ClusterMap) -> Self {
        let concerns_name = op.concerns_name();
        let (caller, fields) = op.fields_mut();
        let states = fields.map(|field| {
            let target = field?.as_mut()?;
            let is_absolute = target.base == 0;
            let subtree = if is_absolute { ROOT_SUBTREE } else { start };
            let mut state = TargetState {
                subtree,
                route_version: 0,
                original: target.clone(),
                is_suffix: is_absolute,
                path_time: 0,
            };
            if is_absolute
                && let Some(caller) = caller
                && let Some((route, end)) = routes.find(map, caller, &target.path, concerns_name)
            {
                (state.subtree, state.route_version, state.path_time) = (route.subtree, route.version, route.path_time);
                *target = Target { base: route.base, path: remaining_path(&target.path, end) };
            }
            Some(state)
        });
        let next_subtree = states[0].as_ref().map_or(ROOT_SUBTREE, |state| state.subtree);
        Self { states, next_subtree }
    }

    /// The subtree to ask next: that of the first target, and after a redirect that of the first crossing. Operations
    /// without a target are sent to the root subtree.
    pub fn subtree(&self) -> SubtreeId {
        self.next_subtree
    }

    /// The route version of the first target, then route version and subtree of the second target. The first version
    /// is 0 if the request is sent to another subtree than that of the first target.
    pub fn routes(&self) -> (u64, (u64, SubtreeId)) {
        let [first, second] = &self.states;
        let first = first.as_ref().filter(|state| state.subtree == self.next_subtree);
        let second = second.as_ref().map_or((0, SubtreeId(0)), |state| (state.route_version, state.subtree));
        (first.map_or(0, |state| state.route_version), second)
    }

    /// Continues the targets where the crossings say. The request is sent to the subtree of the first crossing next.
    ///
    /// Errors: there is no crossing, or a crossing is invalid.
    pub fn follow_crossings(&mut self, op: &mut Op, crossings: &[Crossing], routes: &RouteCache) -> Result<(), Error> {
        let mut next_subtree = None;
        // A correct answer has at most one crossing for each target.
        for crossing in crossings.iter().take(self.states.len()) {
            let subtree = self.follow_crossing(op, crossing, routes)?;
            next_subtree.get_or_insert(subtree);
        }
        self.next_subtree = next_subtree.ok_or_else(|| Error::protocol("no crossing"))?;
        Ok(())
    }

    /// Continues one target where the crossing says, remembers the route if that is allowed, and returns the subtree.
    fn follow_crossing(&mut self, op: &mut Op, crossing: &Crossing, routes: &RouteCache) -> Result<SubtreeId, Error> {
        let invalid = || Error::protocol("a crossing that leads nowhere");
        let index = usize::try_from(crossing.target).unwrap_or(usize::MAX);
        let state = self.states.get_mut(index).and_then(Option::as_mut).ok_or_else(invalid)?;
        let (caller, fields) = op.fields_mut();
        let target = fields.into_iter().nth(index).flatten().and_then(Option::as_mut);
        let target = target.ok_or_else(invalid)?;
        let base = Ino(crossing.base);
        let is_path_too_long = crossing.path.len() > MAX_EXPANDED_PATH_BYTES;
        if crossing.subtree == 0 || base.0 == 0 || !base.is_valid() || is_path_too_long {
            return Err(invalid());
        }
        let path_time = state.path_time.max(crossing.path_time);
        let route =
            Route { subtree: SubtreeId(crossing.subtree), base: crossing.base, version: crossing.route, path_time };
        let present_base = if target.base == 0 { Ino::ROOT.0 } else { target.base };
        if crossing.path == target.path && crossing.base == present_base {
            // The subtree that was asked does not contain the base, and resolved nothing.
            if state.route_version != 0 && state.subtree != route.subtree {
                // The remembered route leads to a directory that belongs to another subtree now.
                routes.forget(state.subtree);
                *target = state.original.clone();
                (state.subtree, state.route_version, state.path_time) = (ROOT_SUBTREE, 0, 0);
                state.is_suffix = state.original.base == 0;
                return Ok(ROOT_SUBTREE);
            }
            // The route version stays: the owner has to check the route that the client used.
            state.subtree = route.subtree;
            target.base = present_base;
            return Ok(route.subtree);
        }
        let consumed = usize::try_from(crossing.consumed).unwrap_or(usize::MAX);
        state.is_suffix = state.is_suffix
            && consumed > 0
            && target.path.get(consumed..).is_some_and(|end| without_slash(end) == &crossing.path[..]);
        if state.is_suffix
            && let Some(caller) = caller
        {
            let resolved_before = state.original.path.len() - target.path.len();
            routes.remember(caller, trim_slashes(&state.original.path[..resolved_before + consumed]), route);
        }
        (state.subtree, state.route_version, state.path_time) = (route.subtree, route.version, path_time);
        *target = Target { base: crossing.base, path: crossing.path.clone() };
        Ok(route.subtree)
    }

    /// Extends the path time in an answer to the directories that the last rank has not seen (R163).
    pub fn complete_path_time(&self, answer: &mut Answer) {
        raise_path_time(answer, self.states[0].as_ref().map_or(0, |state| state.path_time));
    }

    /// Replaces the path in an error by the path that the caller gave. The server names the path of its last request,
    /// which may begin at a subtree root. If the path belongs to no target, it is removed, because a reader would take
    /// it for a path from the root of the file system.
    pub fn restore_original_path(&self, op: &mut Op, error: &mut pando_proto::Error) {
        let Some(named) = &error.path else { return };
        let mut has_changed = false;
        let mut original = None;
        for (state, field) in self.states.iter().zip(op.fields_mut().1) {
            let (Some(state), Some(Some(target))) = (state, field) else { continue };
            has_changed |= *target != state.original;
            // If both targets have this path, ENOENT concerns the first target, and other errors the second.
            if target.path == named[..] && (original.is_none() || error.errno != Errno::ENOENT) {
                original = Some(state.original.path.to_vec());
            }
        }
        if has_changed {
            error.path = original;
        }
    }

    /// Restores the targets that the caller gave, and forgets the routes that the request used.
    pub fn reset(&mut self, op: &mut Op, routes: &RouteCache) {
        let targets = std::mem::take(self);
        for (state, field) in targets.states.into_iter().zip(op.fields_mut().1) {
            let (Some(state), Some(field)) = (state, field) else { continue };
            if state.route_version != 0 {
                routes.forget(state.subtree);
            }
            *field = Some(state.original);
        }
    }
}

/// Makes the path time in an answer cover a further part of the path (R163).
pub(super) fn raise_path_time(answer: &mut Answer, at_least: i64) {
    let path_time = match answer {
        Answer::ReadFile(file) => &mut file.path_time,
        Answer::Readdir(page) => &mut page.path_time,
        _ => return,
    };
    *path_time = at_least.max(*path_time);
}

/// The part of a path after the component that ends at `end`.
fn remaining_path(path: &Bytes, end: usize) -> Bytes {
    let after = without_slash(&path[end..]).len();
    path.slice(path.len() - after..)
}

/// A path prefix without the slashes at its end.
fn trim_slashes(prefix: &[u8]) -> &[u8] {
    let end = prefix.iter().rposition(|byte| *byte != b'/').map_or(0, |last| last + 1);
    &prefix[..end]
}
