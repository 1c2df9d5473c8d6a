//! Arguments of `pando csi`.

use std::path::PathBuf;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum CsiCommand {
    /// Create, clone, grow and delete volumes. In a secured cluster, this needs the credential of an administrator.
    Controller {
        /// The Unix socket for the sidecars.
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// The directory of the cluster that holds the volumes.
        #[arg(long, value_name = "PATH", default_value = "/volumes")]
        root: PathBuf,
    },
    /// Give volumes to the pods of one node. No mount depends on this process.
    Node {
        /// The Unix socket for kubelet.
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// The name of the node in Kubernetes.
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        node_id: String,
        /// The socket of `pando csi mounter`.
        #[arg(long, value_name = "FILE")]
        mounter: PathBuf,
        /// Register with kubelet, by this socket in its directory `plugins_registry`.
        #[arg(long, value_name = "FILE")]
        register: Option<PathBuf>,
    },
    /// Run the mounts of one node. They end with this process.
    Mounter {
        /// The Unix socket for `pando csi node`.
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// The directory for the credentials of the mounts. It should be in memory.
        #[arg(long, value_name = "DIR", default_value = "/run/pando-csi")]
        credentials_dir: PathBuf,
    },
}
