//! Arguments of `pando secure` and `pando user`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use pando_grammar::duration::{self, DAY, SECOND};
use pando_grammar::path;
use pando_proto::mds::Caller;

use super::subtree::{SubtreeName, parse_subtree};

#[derive(clap::Args, Clone, Debug)]
pub struct AuthorityArgs {
    /// Directory that holds the certificate authority and receives new credentials [default: ./pando-credentials, else
    /// /etc/pando/authority; for `user add` also the directory of --credential].
    #[arg(long, value_name = "DIR", value_parser = path::parser())]
    pub dir: Option<PathBuf>,
    /// How long new credentials are valid. Default unit: days [default: 3650d].
    #[arg(long, value_name = "DURATION", value_parser = duration::within(DAY, SECOND..=36_500 * DAY))]
    pub valid_for: Option<Duration>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum SecureCommand {
    /// Create a cluster's certificate authority and first credentials.
    Init {
        /// Credential names: mon.ID, mds.HOST, mds.RANK, osd.NAME or admin.NAME.
        #[arg(value_name = "NAME")]
        #[arg(default_values = ["admin.root", "mon.1", "mon.2", "mon.3", "mds.0", "mds.1", "mds.2", "osd.1", "osd.2", "osd.3"])]
        names: Vec<String>,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Issue or renew credentials. Earlier ones stay valid until they expire or are revoked.
    Issue {
        /// Credential names: mon.ID, mds.HOST, mds.RANK, osd.NAME, admin.NAME, or a user name.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Show the name, serial number and expiry date of credentials.
    Show {
        /// Credential files.
        #[arg(value_name = "FILE", required = true, value_parser = path::parser())]
        files: Vec<PathBuf>,
    },
}

#[derive(clap::Args, Clone, Debug, Default)]
pub struct RightArgs {
    /// Let the user read this directory tree. Can be repeated. A new user has only the rights that you name.
    #[arg(long = "path", value_name = "DIR", value_parser = path::parser())]
    pub paths: Vec<PathBuf>,
    /// Grant read and write access to each --path, or everywhere if you give none.
    #[arg(long)]
    pub rw: bool,
    /// Grant read-only access to each --path, or everywhere if you give none. Without --ro or --rw, an existing right
    /// stays unchanged.
    #[arg(long, conflicts_with = "rw")]
    pub ro: bool,
    /// Map user 0 and group 0 to 65534.
    #[arg(long, conflicts_with_all = ["as_user", "no_squash"])]
    pub root_squash: bool,
    /// Map all callers to this user, group and supplementary groups.
    #[arg(long, value_name = "UID:GID[,GID...]", value_parser = pando_client::internal::parse_posix_user, conflicts_with = "no_squash")]
    pub as_user: Option<Caller>,
    /// Undo --root-squash and --as-user.
    #[arg(long)]
    pub no_squash: bool,
}

impl RightArgs {
    /// True if the command line has any of these flags.
    pub fn are_named(&self) -> bool {
        !self.paths.is_empty() || self.rw || self.ro || self.root_squash || self.as_user.is_some() || self.no_squash
    }
}

#[derive(Subcommand, Clone, Debug)]
pub enum UserCommand {
    /// Add a user or change its rights. Also issues its credential if the authority is in --dir.
    Add {
        /// Name of the user. `anonymous` stands for callers without a credential.
        name: String,
        /// Let the user see the cluster's state, but no files.
        #[arg(long, conflicts_with = "RightArgs")]
        viewer: bool,
        #[command(flatten)]
        rights: RightArgs,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Withdraw a user's rights to directories, and close its sessions.
    Withdraw {
        /// Name of the user.
        name: String,
        /// The granted directory, or its subtree number. Can be repeated.
        #[arg(long = "path", value_name = "DIR", required = true, value_parser = OsStringValueParser::new().try_map(parse_subtree))]
        paths: Vec<SubtreeName>,
    },
    /// List users, their rights, and revoked credentials.
    Ls,
    /// Permanently revoke one credential, or all with a given name.
    #[group(required = true, multiple = false)]
    Revoke {
        /// Name of a user, administrator or daemon. Its sessions are closed.
        name: Option<String>,
        /// Serial number of a credential, as `pando secure show` prints it.
        #[arg(long, value_parser = pando_proto::access::parse_serial)]
        serial: Option<String>,
    },
}
