//! Keeps the runs of one process apart, so that only its seed decides a run.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// Panics of tasks on this thread, which tokio swallows.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // At the end of a thread, the panic cannot be stored any more.
            let _ = PANICS.try_with(|panics| panics.borrow_mut().push(panic.to_string()));
            before(panic);
        }));
    });
}

/// Runs a simulation in a new thread, because tokio and turmoil keep state in their thread-locals.
pub(crate) fn on_a_fresh_thread<T: Send + 'static>(
    name: String,
    run: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    note_panics();
    let thread = std::thread::Builder::new().name(name).stack_size(8 << 20);
    let run = move || {
        let outcome = run();
        match PANICS.take().first() {
            Some(panic) => Err(format!("a task panicked: {panic}")),
            None => outcome,
        }
    };
    let joined = thread.spawn(run).map_err(|error| error.to_string())?.join();
    joined.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default())
    })
}
