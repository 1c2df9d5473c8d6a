//! A network in which clients are far from their servers, and which counts their round trips.
//!
//! The clients run in a network namespace of their own. A proxy listens there on the addresses of the servers, delays
//! each piece of data, and passes it on. So the servers reach each other without delay.
//!
//! A *trip* is a round trip that has waited for an earlier one. A request continues the longest chain of the replies that
//! have arrived before it, and a reply continues that of the last request on its connection. So requests that nobody
//! waits for count too, such as the renewals of leases: the figure is an upper bound.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{ChildStdin, Command};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::leftovers::{Program, run_tool};

/// A text that the proxy counts in the replies. A file that begins with it counts each time that it is fetched.
pub const MARK: &[u8] = b"loadgen: a counted file\n";
const PIECE_BYTES: usize = 256 << 10;
/// Pieces that are on their way in one direction of a connection.
const MAX_PIECES: usize = 1024;

/// The traffic so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// The length of the longest chain of round trips.
    pub trips: u64,
    /// The bytes of the replies.
    pub reply_bytes: u64,
    /// The number of times that the replies had the [`MARK`].
    pub marks: u64,
}

#[derive(Default)]
struct Meter {
    delay_nanos: AtomicU64,
    trips: AtomicU64,
    reply_bytes: AtomicU64,
    marks: AtomicU64,
}

/// One connection through the proxy.
struct Link {
    meter: Arc<Meter>,
    is_counted: bool,
    /// The place of the last delivered request in its chain.
    chain: AtomicU64,
}

/// See the [module](self). The threads of the proxy end with the process.
pub struct FarNetwork {
    meter: Arc<Meter>,
    /// The process that keeps the namespace, until its input ends.
    holder: (Program, ChildStdin),
}

impl FarNetwork {
    /// Creates a namespace that reaches no server yet.
    ///
    /// # Errors
    /// The caller is not root, or a program is missing.
    pub fn start() -> anyhow::Result<Self> {
        let script = "ip link set lo up && echo ready && exec cat";
        let needs = "a delayed network needs root, and the packages util-linux and iproute2";
        let (program, input, output) =
            Program::start_with_pipes(Command::new("unshare").args(["--net", "sh", "-c", script]).process_group(0))
                .context(needs)?;
        anyhow::ensure!(BufReader::new(output).read_line(&mut String::new())? > 0, needs);
        Ok(Self { meter: Arc::default(), holder: (program, input) })
    }

    /// Returns the file of the namespace, for `nsenter --net=FILE`.
    pub fn namespace(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.holder.0.process().id()).into()
    }

    /// Returns a command that runs a program in the namespace.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace().display())).arg(program);
        command
    }

    /// Does some work on a thread in the namespace.
    ///
    /// # Errors
    /// The thread cannot enter the namespace.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let namespace = File::open(self.namespace())?;
        let entering =
            || move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).map(|()| work());
        let ended = std::thread::scope(|scope| scope.spawn(entering).join());
        Ok(ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }

    /// Lets the namespace reach a server. `is_counted`: its traffic is a part of [`traffic`](Self::traffic).
    ///
    /// # Errors
    /// The namespace has this address already.
    pub fn forward(&self, server: SocketAddr, is_counted: bool) -> anyhow::Result<()> {
        if !server.ip().is_loopback() {
            run_tool(self.command("ip").args(["address", "replace", &server.ip().to_string(), "dev", "lo"]))?;
        }
        // A socket stays in the namespace of the thread that has created it.
        let bound = self.enter(|| TcpListener::bind(server))?;
        let listener = bound.with_context(|| format!("cannot listen on {server}"))?;
        let meter = Arc::clone(&self.meter);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let link = Link { meter: Arc::clone(&meter), is_counted, chain: AtomicU64::new(0) };
                // The client notices a server that is down by the end of its connection.
                let _ = TcpStream::connect(server).and_then(|server| connect(link, &client, &server));
            }
        });
        Ok(())
    }

    /// Sets the delay in each direction.
    pub fn set_delay(&self, delay: Duration) {
        self.meter.delay_nanos.store(delay.as_nanos() as u64, SeqCst);
    }

    /// Returns the traffic with the counted servers so far.
    pub fn traffic(&self) -> Traffic {
        let Meter { trips, reply_bytes, marks, .. } = &*self.meter;
        Traffic { trips: trips.load(SeqCst), reply_bytes: reply_bytes.load(SeqCst), marks: marks.load(SeqCst) }
    }
}

fn connect(link: Link, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
    let link = Arc::new(link);
    for (from, to, is_reply) in [(client, server, false), (server, client, true)] {
        to.set_nodelay(true)?;
        pass_on(Arc::clone(&link), from.try_clone()?, to.try_clone()?, is_reply);
    }
    Ok(())
}

/// Starts one thread that reads the data of one direction, and one that writes each piece when it is due.
fn pass_on(link: Arc<Link>, mut from: TcpStream, mut to: TcpStream, is_reply: bool) {
    let (sender, pieces) = mpsc::sync_channel(MAX_PIECES);
    let reader = Arc::clone(&link);
    std::thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + Duration::from_nanos(reader.meter.delay_nanos.load(SeqCst));
            let chain = if is_reply { reader.chain.load(SeqCst) } else { reader.meter.trips.load(SeqCst) + 1 };
            if sender.send((due, chain, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, chain, piece) in pieces {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if !is_reply {
                link.chain.store(chain, SeqCst);
            } else if link.is_counted {
                link.meter.trips.fetch_max(chain, SeqCst);
                link.meter.reply_bytes.fetch_add(piece.len() as u64, SeqCst);
                link.meter.marks.fetch_add(memchr::memmem::find_iter(&piece, MARK).count() as u64, SeqCst);
            }
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}
