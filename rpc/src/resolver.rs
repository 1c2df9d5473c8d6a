//! Connections to host names. Neither a silent name server nor a silent address makes a name unusable.
//!
//! - The system asks the next name server only after some seconds, which is longer than most callers wait. So a lookup
//!   goes on when its caller gives up, and later callers use its result.
//! - The addresses of a name are tried side by side, each a moment after the one before (RFC 8305).

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Time after which the next address is tried too, and after which known addresses are used in place of a new lookup.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);
/// Largest number of names whose addresses are remembered.
const MAX_NAMES: usize = 4096;

/// The resolver of this process.
static SYSTEM: LazyLock<Resolver> = LazyLock::new(Resolver::default);

/// The blocking function that returns the addresses of `host:port`.
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The knowledge about one name.
#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// The error of the last lookup that failed.
    error: String,
    is_looking_up: bool,
}

/// Looks up names with the name service of the machine, and remembers their addresses. A process that may fork needs a
/// new one in the child, because the threads of running lookups do not exist there.
pub struct Resolver {
    look_up: Arc<LookUp>,
    names: Mutex<BTreeMap<String, watch::Sender<Name>>>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(|name| name.to_socket_addrs().map(Iterator::collect))
    }
}

impl Resolver {
    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { look_up: Arc::new(look_up), names: Mutex::default() }
    }

    /// Returns the addresses of `host:port`: new ones if a name server answers soon, and otherwise the known ones. The
    /// first call for a name may take as long as the name servers do.
    ///
    /// Errors: the name has no address.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut name = self.begin_lookup(address)?;
        let is_known = !name.borrow().addresses.is_empty();
        let ended = async { name.wait_for(|name| !name.is_looking_up).await.is_ok() };
        if is_known {
            let _ = tokio::time::timeout(FALLBACK_DELAY, ended).await;
        } else {
            ended.await;
        }
        let name = name.borrow();
        if name.addresses.is_empty() { Err(io::Error::other(name.error.clone())) } else { Ok(name.addresses.clone()) }
    }

    /// Starts a thread for the lookup, unless one runs.
    fn begin_lookup(&self, address: &str) -> io::Result<watch::Receiver<Name>> {
        // Code that runs under this lock cannot panic.
        let mut names = self.names.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(address) {
            names.pop_first();
        }
        let name = names.entry(address.to_owned()).or_default().clone();
        drop(names);
        let receiver = name.subscribe();
        if !name.send_if_modified(|name| !std::mem::replace(&mut name.is_looking_up, true)) {
            return Ok(receiver);
        }
        let look_up = Arc::clone(&self.look_up);
        let address = address.to_owned();
        let of_thread = name.clone();
        // A blocking task of tokio would delay the end of its runtime.
        let started = std::thread::Builder::new().name("pando-lookup".to_owned()).spawn(move || {
            let found = look_up(&address);
            of_thread.send_modify(|name| {
                name.is_looking_up = false;
                match found {
                    Ok(addresses) => name.addresses = addresses,
                    Err(error) => name.error = error.to_string(),
                }
            });
        });
        started.inspect_err(|_| name.send_modify(|name| name.is_looking_up = false))?;
        Ok(receiver)
    }
}

/// Calls [`Resolver::resolve`] of the resolver of this process.
///
/// Errors: the name has no address.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    SYSTEM.resolve(address).await
}

/// Returns the first connection that one of the addresses accepts.
///
/// Errors: that of the last address, if all have failed.
pub async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::other("the name has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.push(TcpStream::connect(address));
        }
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(failed)) => error = failed,
                None => return Err(error),
            },
            () = tokio::time::sleep(FALLBACK_DELAY), if untried.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_slow_lookup_serves_later_callers_and_a_newer_answer_replaces_it() {
        let (answer, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        let resolver = Resolver::new(move |_| answers.lock().recv().map_err(io::Error::other));
        let [old, new] = [1, 2].map(|port| vec![SocketAddr::from(([127, 0, 0, 1], port))]);
        assert!(timeout(Duration::from_millis(10), resolver.resolve("name:1")).await.is_err());
        answer.send(old.clone()).unwrap();
        for _ in 0..2 {
            assert_eq!(timeout(DEADLINE, resolver.resolve("name:1")).await.unwrap().unwrap(), old);
        }
        answer.send(new.clone()).unwrap();
        timeout(DEADLINE, async { while resolver.resolve("name:1").await.unwrap() != new {} }).await.unwrap();
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next_one() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // A listener whose queue is full drops further connection requests.
        let silent = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![silent.local_addr().unwrap(), working.local_addr().unwrap()];
        let stream = timeout(DEADLINE, connect_to_any(addresses)).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working.local_addr().unwrap());
    }
}
