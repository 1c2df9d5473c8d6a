//! Requests for bodies that go to the disk cache first (R137).
//!
//! 1. A request counts as open on its stream, and the shell looks for its bodies on the disk.
//! 2. The copy takes those whose files have not changed meanwhile.
//! 3. The rank gets a request for the rest.

use bytes::Bytes;
use pando_proto::mds::{Acquire, ContentId, WantedRecords};
use pando_proto::{Ino, SubtreeId};

use super::CacheState;
use super::parts::effects::Effect;
use crate::cache::prefetch::limits::DiskHistory;
use crate::cache::prefetch::walks::Step;
use crate::cache::types::BodyLoad;

impl CacheState {
    pub fn enable_disk(&mut self) {
        self.disk = Some(DiskHistory::default());
    }

    /// Returns the key of a file in the disk cache, if a lease shows that it stands for the present bytes.
    pub fn content_for_disk(&mut self, ino: Ino) -> Option<ContentId> {
        // The objects change after their reservation, for as long as the file has buffers.
        if self.disk.is_none() || self.buffers.contains(ino) || self.leased_inode(ino).is_err() {
            return None;
        }
        self.copy.content_id(ino)
    }

    /// Begins a request for a lease and records. The cache takes the step `later` after the answer.
    pub(super) fn begin_acquire(&mut self, subtree: SubtreeId, request: Acquire, later: Option<Step>) {
        let now = self.now();
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        let token = self.copy.begin_fetch();
        if self.disk.is_none() || request.wanted() != WantedRecords::Body || request.exclusive {
            return stream.acquire(request, later, token, now, &mut self.effects);
        }
        let all = request.more_files.iter().chain([&request.ino]).map(|ino| Ino(*ino));
        let files = all.filter_map(|ino| Some((ino, self.copy.content_id(ino)?))).collect();
        stream.begin_load(&request, later, token, now);
        self.effects.push(Effect::LoadBodies(BodyLoad { subtree, request, files }));
    }

    /// Takes the bodies that the disk has for the files of a load. Returns the bytes that the rank is asked for.
    pub fn end_load(&mut self, load: BodyLoad, bodies: Vec<Option<Bytes>>) -> u64 {
        let BodyLoad { subtree, mut request, files } = load;
        let now = self.now();
        let (Some(stream), Some(history)) = (self.streams.get_mut(&subtree), &mut self.disk) else { return 0 };
        let Some(answered) = stream.end_load(&request) else { return 0 };
        let mut missing = std::mem::take(&mut request.more_files);
        missing.push(request.ino);
        for ((ino, id), body) in files.into_iter().zip(bodies) {
            if body.is_some_and(|body| self.copy.install_body(ino, id, body)) {
                stream.pace.count_answer(id.size as usize);
                missing.retain(|other| *other != ino.0);
            }
        }
        self.copy.end_fetch(answered.token);

        let is_needed = !request.is_guess && missing.last() == Some(&request.ino);
        if !request.is_guess {
            history.note(!is_needed);
        }
        if !history.is_cold() || !is_needed && !stream.takes_guesses(now) {
            missing.retain(|ino| is_needed && *ino == request.ino);
        }
        let bytes = missing.iter().filter_map(|ino| self.copy.peek_inode(Ino(*ino))).map(|inode| inode.size).sum();
        if let Some(ino) = missing.pop()
            && stream.takes_acquires()
        {
            let rest = Acquire { ino, more_files: missing, is_guess: !is_needed, ..request };
            stream.acquire(rest, None, self.copy.begin_fetch(), now, &mut self.effects);
        }
        self.continue_guesses(subtree, &answered, 0);
        bytes
    }
}
