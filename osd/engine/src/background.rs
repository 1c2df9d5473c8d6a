//! [`BackgroundThread`]: a thread of an engine that ends with its handle.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use crate::{EngineError, Result};

/// Handle of a thread. Dropping the handle asks the thread to stop, and waits for its end.
pub(crate) struct BackgroundThread {
    /// The end of this channel stops the thread.
    running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl BackgroundThread {
    /// Starts `run`, which has to return when its channel ends. `task` completes "the thread that" in the error.
    pub fn start(name: &str, task: &str, run: impl FnOnce(&Receiver<()>) + Send + 'static) -> Result<Self> {
        let (running, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || run(&stopped))
            .map_err(|e| EngineError::Io(format!("cannot start the thread that {task}: {e}")))?;
        Ok(Self { running: Some(running), thread: Some(thread) })
    }

    /// Asks the thread to stop, without a wait.
    pub fn stop(&mut self) {
        self.running = None;
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.stop();
        // The owner closes its store next, also if the thread panicked.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
