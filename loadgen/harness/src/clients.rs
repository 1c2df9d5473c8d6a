//! Runtime for many clients on a few threads.

use anyhow::Context as _;
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::runtime::Runtime;

/// Function that returns the whole work of the client with a number.
type StartClient<'a> = dyn Fn(usize) -> LocalBoxFuture<'a, ()> + Sync + 'a;

/// Runs `client(0..count)` on `threads` threads, and returns the results in order. Each thread has its own runtime, and
/// every `threads`-th client.
///
/// A client's future stays on its thread, so it need not be `Send`, and wakes no other thread.
pub fn run<F, Fut, T>(count: usize, threads: usize, client: F) -> anyhow::Result<Vec<T>>
where
    F: Fn(usize) -> Fut + Sync,
    Fut: Future<Output = T>,
    T: Send,
{
    // The compiler copies this function for each phase of each workload on each target. So threads and queues are in
    // functions without type parameters. The price is one allocation for each client, and none for an operation.
    let results: Vec<Mutex<Option<T>>> = (0..count).map(|_| Mutex::new(None)).collect();
    run_on_threads(count, threads, &|number| {
        let client = &client;
        let slot = &results[number];
        Box::pin(async move {
            let result = client(number).await;
            *slot.lock() = Some(result);
        })
    })?;
    Ok(results.into_iter().map(|slot| slot.into_inner().expect("each client has ended")).collect())
}

fn run_on_threads(count: usize, threads: usize, start: &StartClient<'_>) -> anyhow::Result<()> {
    let threads = threads.clamp(1, count.max(1));
    let run_share = |first: usize| -> anyhow::Result<()> {
        let runtime = Runtime::new()?;
        let mut running: FuturesUnordered<_> = (first..count).step_by(threads).map(start).collect();
        runtime.block_on(async move { while running.next().await.is_some() {} });
        Ok(())
    };
    std::thread::scope(|scope| {
        let mut handles = Vec::new();
        for first in 0..threads {
            let builder = std::thread::Builder::new().name(format!("clients-{first}"));
            let spawned = builder.spawn_scoped(scope, move || run_share(first));
            handles.push(spawned.context("cannot start a client thread")?);
        }
        for handle in handles {
            handle.join().map_err(|_| anyhow::anyhow!("a client thread panicked"))??;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_run_at_once_and_their_results_keep_the_order() {
        let all_started = &tokio::sync::Barrier::new(5);
        let results = run(5, 2, |number| async move {
            tokio::time::timeout(std::time::Duration::from_secs(60), all_started.wait()).await.unwrap();
            format!("{number} on {}", std::thread::current().name().unwrap())
        });
        let expected = ["0 on clients-0", "1 on clients-1", "2 on clients-0", "3 on clients-1", "4 on clients-0"];
        assert_eq!(results.unwrap(), expected);
    }
}
