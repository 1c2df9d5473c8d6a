//! [`Gate`]: the place between two requests at which the session thread stops for a hand-over (R140).

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Condvar, Mutex};

/// See the [module](self).
#[derive(Default)]
pub struct Gate {
    is_closed: AtomicBool,
    /// The thread waits at the gate, and so reads no request.
    holds_thread: Mutex<bool>,
    released: Condvar,
}

impl Gate {
    /// Waits if the gate is closed. The session thread calls this after each request.
    pub fn pass(&self) {
        if self.is_closed() {
            self.wait();
        }
    }

    #[cold]
    fn wait(&self) {
        let mut holds_thread = self.holds_thread.lock();
        *holds_thread = self.is_closed();
        self.released.wait_while(&mut holds_thread, |holds_thread| *holds_thread);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub fn holds_thread(&self) -> bool {
        *self.holds_thread.lock()
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub fn open(&self) {
        self.is_closed.store(false, Ordering::Relaxed);
        self.admit_one();
    }

    /// Lets the thread read one further request.
    pub fn admit_one(&self) {
        *self.holds_thread.lock() = false;
        self.released.notify_all();
    }
}
