//! The simulated network: turmoil's sockets behind [`Net`]. The host owns turmoil's socket, and the process the other
//! end of a pipe. The pipe is the socket buffer of the kernel, which also receives data while the process is frozen.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use pando_rpc::net::{BoxIo, Listener, Net};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, copy_bidirectional_with_sizes, duplex};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use turmoil::net::{TcpListener, TcpStream};

use crate::host_control::{Connection, HostControl};

/// Size of a socket buffer in each direction, in bytes.
const BUFFER: usize = 1 << 16;

/// Address of a listening socket, and its incoming connections.
type Listening = (SocketAddr, mpsc::UnboundedReceiver<io::Result<SimIo>>);

/// System call of a process.
enum Call {
    Bind(SocketAddr, oneshot::Sender<io::Result<Listening>>),
    Connect(String, oneshot::Sender<io::Result<SimIo>>),
}

/// Network of a process. No data pass while the host is frozen.
pub(crate) struct SimNet(mpsc::UnboundedSender<Call>);

/// The host's side of a process's network.
pub(crate) struct HostNet {
    calls: mpsc::UnboundedReceiver<Call>,
    control: HostControl,
}

/// Creates a network for a process.
pub(crate) fn attach(control: HostControl) -> (SimNet, HostNet) {
    let (sender, calls) = mpsc::unbounded_channel();
    (SimNet(sender), HostNet { calls, control })
}

impl SimNet {
    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(oneshot::Sender<io::Result<T>>) -> Call,
    ) -> BoxFuture<'static, io::Result<T>> {
        let (sender, answer) = oneshot::channel();
        let _ = self.0.send(call(sender));
        Box::pin(async move { answer.await.unwrap_or_else(|_| Err(io::ErrorKind::NetworkDown.into())) })
    }
}

impl Net for SimNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Listener>> {
        let bound = self.call(|answer| Call::Bind(address, answer));
        Box::pin(async move {
            let (local, incoming) = bound.await?;
            let incoming = futures_util::stream::unfold(incoming, |mut incoming| async move {
                let accepted: io::Result<SimIo> = incoming.recv().await?;
                Some((accepted.map(BoxIo::new), incoming))
            });
            Ok(Listener { local, incoming: Box::pin(incoming) })
        })
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        let connected = self.call(|answer| Call::Connect(address, answer));
        Box::pin(async move { connected.await.map(BoxIo::new) })
    }
}

impl HostNet {
    /// Serves the system calls of the process until the host crashes.
    pub async fn run(mut self) -> Infallible {
        while let Some(call) = self.calls.recv().await {
            match call {
                Call::Connect(address, answer) => {
                    let control = self.control.clone();
                    spawn_local(async move {
                        let connected = TcpStream::connect(address).await;
                        // The caller may have given up.
                        let _ = answer.send(connected.map(|stream| plug(stream, &control)));
                    });
                }
                Call::Bind(address, answer) => {
                    let _ = answer.send(listen(address, self.control.clone()).await);
                }
            }
        }
        pending().await
    }
}

async fn listen(address: SocketAddr, control: HostControl) -> io::Result<Listening> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
    let local = SocketAddr::new(address.ip(), listener.local_addr()?.port());
    let (sender, incoming) = mpsc::unbounded_channel();
    spawn_local(async move {
        loop {
            tokio::select! {
                biased;
                () = sender.closed() => return,
                accepted = listener.accept() => {
                    let _ = sender.send(accepted.map(|(stream, _)| plug(stream, &control)));
                }
            }
        }
    });
    Ok((local, incoming))
}

/// Connects a process to a socket of its host.
fn plug(mut stream: TcpStream, control: &HostControl) -> SimIo {
    let peer = stream.peer_addr().ok().and_then(|address| turmoil::reverse_lookup(address.ip())).unwrap_or_default();
    let (near, mut far) = duplex(BUFFER);
    let place = control.connection(peer);
    let of_host = Arc::clone(&place);
    spawn_local(async move {
        of_host.set_host_waker(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        drop(of_host);
        // If the connection breaks, the process first reads the data that have arrived, and then the end of the stream.
        let _ = copy_bidirectional_with_sizes(&mut far, &mut stream, BUFFER, BUFFER).await;
    });
    SimIo { stream: near, control: control.clone(), place }
}

struct SimIo {
    stream: DuplexStream,
    control: HostControl,
    place: Arc<Connection>,
}

const READING: usize = 0;
const WRITING: usize = 1;

impl SimIo {
    fn poll_open(&self, direction: usize, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let broken = self.place.poll_broken(direction, cx);
        let waits = self.control.is_frozen() || direction == READING && self.place.is_read_paused();
        match (waits, broken) {
            (true, _) => Poll::Pending,
            (_, true) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            _ => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncRead for SimIo {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(READING, cx))?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for SimIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(WRITING, cx))?;
        if !self.control.may_write() {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(WRITING, cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
