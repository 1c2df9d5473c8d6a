//! The steps of a hand-over for which fuser has no call, in the format of fuse(4).

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;

use bytes::BufMut as _;
use fuser::{Config, Filesystem, RequestId, Session};
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};

use crate::Result;

/// The kernel sets this bit in the id of a request that it sends again.
const RESENT_BIT: u64 = 1 << 63;
const NOTIFY_RESEND: i32 = 7;
const OUT_HEADER_BYTES: u32 = 16;
const IN_HEADER_BYTES: usize = 40;
const INIT_BYTES: usize = IN_HEADER_BYTES + 64;
const INIT_OPCODE: u32 = 26;
const MAJOR_VERSION: u32 = 7;

/// Returns true if an earlier process has read the request too.
pub fn is_resent(id: RequestId) -> bool {
    id.0 & RESENT_BIT != 0
}

/// Returns the id that a request had at first.
pub fn first_id(id: RequestId) -> u64 {
    id.0 & !RESENT_BIT
}

fn write_header(device: &OwnedFd, code: i32, id: u64) -> rustix::io::Result<()> {
    let header = [&OUT_HEADER_BYTES.to_ne_bytes()[..], &code.to_ne_bytes(), &id.to_ne_bytes()].concat();
    rustix::io::write(device, &header).map(drop)
}

/// Makes the kernel send all unanswered requests again. Returns false before Linux 6.9.
pub fn resend(device: &OwnedFd) -> bool {
    write_header(device, NOTIFY_RESEND, 0).is_ok()
}

/// Answers a request that an earlier process has read. Returns false if no such request waits.
pub fn answer(device: &OwnedFd, id: u64, outcome: Result<()>) -> bool {
    write_header(device, outcome.map_or_else(|errno| -errno.code(), |()| 0), id).is_ok()
}

/// The means to start fuser on a connection that has had its `INIT` long ago.
///
/// fuser gets a socket, and reads a copy of that request from it. Then the device takes the number of the socket. Safe
/// code can replace only the standard descriptors in this way, so the socket is the standard input.
#[derive(Debug)]
pub struct Handshake {
    input: OwnedFd,
    kernel_side: UnixDatagram,
}

impl Handshake {
    /// Replaces the standard input. The process must not have further threads yet.
    ///
    /// # Errors
    /// The operating system refuses a socket.
    pub fn prepare() -> io::Result<Self> {
        let (kernel_side, socket) = UnixDatagram::pair()?;
        nix::unistd::close(libc::STDIN_FILENO)?;
        let input = fcntl_dupfd_cloexec(socket, libc::STDIN_FILENO)?;
        if input.as_raw_fd() != libc::STDIN_FILENO {
            return Err(io::Error::other("another thread has taken the standard input"));
        }
        Ok(Self { input, kernel_side })
    }

    /// Returns a session on `device`, whose kernel has this minor version and these capabilities.
    pub(crate) fn finish<F: Filesystem>(
        self,
        filesystem: F,
        config: Config,
        device: &OwnedFd,
        [minor, capabilities]: [u64; 2],
    ) -> io::Result<Session<F>> {
        let mut request = Vec::new();
        request.put_u32_ne(INIT_BYTES as u32);
        request.put_u32_ne(INIT_OPCODE);
        request.resize(IN_HEADER_BYTES, 0);
        let max_read_ahead = 0;
        for word in [MAJOR_VERSION, minor as u32, max_read_ahead, capabilities as u32, (capabilities >> 32) as u32] {
            request.put_u32_ne(word);
        }
        request.resize(INIT_BYTES, 0);
        self.kernel_side.send(&request)?;
        let session = Session::from_fd(filesystem, self.input, config.acl, config)?;
        rustix::stdio::dup2_stdin(device)?;
        fcntl_setfd(&session, FdFlags::CLOEXEC)?;
        Ok(session)
    }
}
