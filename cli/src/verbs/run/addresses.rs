//! The variables that give the build servers of a job addresses of their own.
//!
//! A server sees the tree of the job that has started it. All jobs have the same path, so the client of another job would
//! have its work done in that tree, and would report the result as its own.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::net::{AddressFamily, SocketFlags, SocketType};

/// The changes of the program's environment.
#[derive(Debug, Default)]
pub struct Addresses {
    /// `None` removes a variable.
    pub variables: Vec<(OsString, Option<OsString>)>,
    /// This socket keeps the port of sccache from other programs.
    _reserved_port: Option<OwnedFd>,
}

impl Addresses {
    /// Chooses the addresses. `dir` is the temporary directory of the job, whose path has no special characters.
    pub fn new(dir: &Path) -> io::Result<Self> {
        let mut addresses = Self::default();
        // sccache has had Unix sockets only since 0.8, and prefers one to a port. Without loopback, no port works.
        if let Ok((socket, port)) = reserve_port() {
            addresses._reserved_port = Some(socket);
            addresses.set("SCCACHE_SERVER_PORT", port.to_string());
        }
        if std::env::var_os("SCCACHE_SERVER_UDS").is_some() {
            addresses.set("SCCACHE_SERVER_UDS", dir.join("sccache"));
        }

        // The last value of a property counts. Gradle's plugin for Kotlin starts a daemon of its own.
        let mut gradle = std::env::var_os("GRADLE_OPTS").unwrap_or_default();
        let shown = dir.display();
        gradle.push(format!(" -Dorg.gradle.daemon.registry.base={shown}/gradle"));
        gradle.push(format!(" -Dkotlin.daemon.options=runFilesPath={shown}/kotlin"));
        addresses.set("GRADLE_OPTS", gradle);
        addresses.set("MVND_DAEMON_STORAGE", dir.join("mvnd"));
        addresses.set("NX_SOCKET_DIR", dir.join("nx"));
        // No other variable moves the output base, and so the server, in all versions of Bazel.
        addresses.set("TEST_TMPDIR", dir);
        addresses.separate_watchman(dir)?;
        Ok(addresses)
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.push((name.into(), Some(value.into())));
    }

    /// Puts a script in front of watchman, which takes its addresses only as options. Its clients ask it for the socket.
    fn separate_watchman(&mut self, dir: &Path) -> io::Result<()> {
        self.variables.push(("WATCHMAN_SOCK".into(), None));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = std::env::split_paths(&path).map(|dir| dir.join("watchman"));
        let Some(watchman) = candidates.find(|file| file.is_absolute() && file.is_file()) else { return Ok(()) };
        let options = ["sockname", "pidfile", "statefile", "logfile"];
        let options = options.map(|option| format!(" --{option}={}/watchman.{option}", dir.display())).concat();
        let bin = dir.join("bin");
        fs::create_dir(&bin)?;
        let script = [&b"#!/bin/sh\nexec "[..], &quoted(&watchman), options.as_bytes(), b" \"$@\"\n"].concat();
        fs::write(bin.join("watchman"), script)?;
        // The job may change its user.
        for file in [bin.join("watchman"), bin.clone()] {
            fs::set_permissions(file, fs::Permissions::from_mode(0o755))?;
        }
        let dirs: Vec<PathBuf> = std::iter::once(bin).chain(std::env::split_paths(&path)).collect();
        self.set("PATH", std::env::join_paths(dirs).map_err(io::Error::other)?);
        Ok(())
    }
}

/// Returns a path as one word of the shell.
fn quoted(path: &Path) -> Vec<u8> {
    let parts = Vec::from_iter(path.as_os_str().as_bytes().split(|byte| *byte == b'\''));
    [&b"'"[..], &parts.join(&b"'\\''"[..]), b"'"].concat()
}

/// Binds a free port without listening. A server that asks for this port with `SO_REUSEADDR` gets it, but Linux gives it to
/// no program that asks for any port.
fn reserve_port() -> io::Result<(OwnedFd, u16)> {
    let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
    rustix::net::sockopt::set_socket_reuseaddr(&socket, true)?;
    let port = SocketAddrV4::try_from(rustix::net::getsockname(&socket)?)?.port();
    Ok((socket, port))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_server_can_listen_on_the_reserved_port() {
        let (_socket, port) = reserve_port().unwrap();
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    }

    #[test]
    fn a_path_with_quotes_is_one_word() {
        assert_eq!(quoted(Path::new("/it's here")), br"'/it'\''s here'");
    }
}
