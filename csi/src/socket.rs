//! Listening on Unix sockets.

use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use futures_util::TryStreamExt as _;
use tempfile::TempPath;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;

/// Returns true if a process listens on a socket.
pub fn is_served(path: &Path) -> bool {
    std::os::unix::net::UnixStream::connect(path).is_ok()
}

/// A listening socket. A drop removes its file, which tells kubelet that a plugin is gone.
pub struct Socket {
    listener: UnixListener,
    path: TempPath,
}

impl Socket {
    /// Listens for the user of this process. Replaces the socket of a process that was killed.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let explain = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        if let Ok(found) = path.symlink_metadata() {
            if !found.file_type().is_socket() {
                return Err(explain(io::Error::other("this is no socket: name another path")));
            }
            if is_served(path) {
                return Err(explain(io::Error::other(
                    "another process serves this socket: stop it, or name another path",
                )));
            }
            std::fs::remove_file(path).map_err(explain)?;
        }
        path.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(explain)?;
        let listener = UnixListener::bind(path).map_err(explain)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(explain)?;
        Ok(Self { listener, path: TempPath::try_from_path(path)? })
    }

    /// Serves until the future is dropped.
    pub async fn serve(self, routes: Routes) -> io::Result<()> {
        tracing::info!(socket = %self.path.display(), "serving");
        let incoming = UnixListenerStream::new(self.listener).map_ok(crate::authority::repaired);
        tonic::transport::Server::builder().serve_with_incoming(routes, incoming).await.map_err(io::Error::other)
    }
}
