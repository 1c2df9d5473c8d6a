//! The thread that answers a large read. The kernel copies the data on that thread (R134).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use fuser::ReplyData;
use pando_rpc::DataThreads;

/// The size of the requests with which the kernel reads ahead.
pub const STREAM_READ_BYTES: u32 = 128 << 10;

/// See the [module](self).
#[derive(Default)]
pub struct ReadReplies {
    threads: DataThreads,
    /// The caller of the last large read.
    last_reader: AtomicU32,
    /// The number of further replies that go to the threads.
    shared_replies: AtomicU32,
    /// Each reply on a thread has a clone.
    running: Arc<()>,
}

/// So many large reads of one caller in a row show a single stream.
const SINGLE_STREAM_READS: u32 = 64;

impl ReadReplies {
    pub fn new(threads: usize) -> Self {
        Self { threads: DataThreads::new(threads), ..Self::default() }
    }

    /// Returns true if the kernel has all replies.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.running) == 1
    }

    /// Answers a thread that has asked for so many bytes. A single stream would only wait longer for another thread.
    pub fn send(&self, reply: ReplyData, data: Bytes, asked: u32, reader: u32) {
        // R111: a short answer tells the kernel a size, and must not be late.
        let is_large = asked >= STREAM_READ_BYTES && data.len() == asked as usize;
        if is_large
            && self.has_several_streams(reader)
            && let Some(seat) = self.threads.seat()
        {
            let running = Arc::clone(&self.running);
            seat.runtime.clone().spawn(async move {
                reply.data(&data);
                drop((seat, running));
            });
        } else {
            reply.data(&data);
        }
    }

    fn has_several_streams(&self, reader: u32) -> bool {
        if self.last_reader.swap(reader, Ordering::Relaxed) != reader {
            self.shared_replies.store(SINGLE_STREAM_READS, Ordering::Relaxed);
        }
        self.shared_replies.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}
