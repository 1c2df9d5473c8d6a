//! Messages with descriptors between the processes that keep a mount. Each is one packet of JSON on a Unix socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

const MAX_MESSAGE_BYTES: usize = 64 << 10;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(4));
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);
const BACKLOG: i32 = 128;

/// One end of a connection. All calls fail with the errors of the operating system.
#[derive(Debug)]
pub struct Link(UnixStream);

impl Link {
    fn new(socket: OwnedFd) -> io::Result<Self> {
        UnixStream::from_std(socket.into()).map(Self)
    }

    /// Returns a link, and its other end for the standard input of a child.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (own, other) = net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        Ok((Self::new(own)?, other))
    }

    /// Returns the link to the parent.
    pub fn of_standard_input() -> io::Result<Self> {
        net::sockopt::socket_type(io::stdin())?;
        Self::new(io::stdin().as_fd().try_clone_to_owned()?)
    }

    /// Connects to a [`Listener`].
    pub fn connect(address: &SocketAddrUnix) -> io::Result<Self> {
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        net::connect(&socket, address)?;
        Self::new(socket)
    }

    /// Returns the user at the other end.
    pub fn peer_uid(&self) -> io::Result<u32> {
        Ok(self.0.peer_cred()?.uid())
    }

    /// Sends a message. No other task runs meanwhile, unless the socket is full.
    pub async fn send(&self, message: &impl Serialize, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let send = || {
            let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(files));
            net::sendmsg(&self.0, &[IoSlice::new(&text)], &mut control, SendFlags::NOSIGNAL)?;
            io::Result::Ok(())
        };
        match send() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.0.async_io(Interest::WRITABLE, send).await,
            sent => sent,
        }
    }

    /// Waits for a message. The end of the connection is an error. A call that is dropped loses nothing.
    pub async fn receive<M: DeserializeOwned>(&self) -> io::Result<(M, Vec<OwnedFd>)> {
        self.0.async_io(Interest::READABLE, || self.try_receive()).await
    }

    /// Returns a message that has arrived.
    pub fn try_receive<M: DeserializeOwned>(&self) -> io::Result<(M, Vec<OwnedFd>)> {
        let mut text = vec![0; MAX_MESSAGE_BYTES];
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let length =
            net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        let mut files = Vec::new();
        for part in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = part {
                files.extend(received);
            }
        }
        Ok((serde_json::from_slice(&text[..length])?, files))
    }

    /// Ends the connection.
    pub fn close(&self) {
        let _ = net::shutdown(&self.0, net::Shutdown::Both);
    }
}

/// A socket that accepts links.
#[derive(Debug)]
pub struct Listener(UnixListener);

impl Listener {
    /// Begins to listen.
    pub fn bind(address: &SocketAddrUnix) -> io::Result<Self> {
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        net::bind(&socket, address)?;
        net::listen(&socket, BACKLOG)?;
        UnixListener::from_std(socket.into()).map(Self)
    }

    /// Waits for the next link.
    pub async fn accept(&self) -> io::Result<Link> {
        Ok(Link(self.0.accept().await?.0))
    }
}
