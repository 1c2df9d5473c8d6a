//! The user as whom a command acts (R172).

use pando_client::Caller;

use crate::args::{Args, Command, QuotaCommand, SnapshotCommand, TrashCommand};

/// Returns true for the commands of administrators and for services. They act as root, whoever runs them, because the
/// role of the credential decides who may use them. A command that is not listed here acts as its caller.
pub fn is_administrative(command: &Command) -> bool {
    match command {
        Command::Du(args) => args.track || args.untrack,
        Command::Quota(command) => matches!(command, QuotaCommand::Set { .. } | QuotaCommand::Rm { .. }),
        Command::Snapshot(command) => matches!(command, SnapshotCommand::Lock { .. } | SnapshotCommand::Unlock { .. }),
        Command::Trash(command) => {
            matches!(command, TrashCommand::On { .. } | TrashCommand::Off { .. } | TrashCommand::Empty { .. })
        }
        Command::Balancer(_)
        | Command::Cache(_)
        | Command::Config(_)
        | Command::Csi(_)
        | Command::Fsck(_)
        | Command::Host(_)
        | Command::Mirror(_)
        | Command::Mon(_)
        | Command::Osd(_)
        | Command::Pg(_)
        | Command::Pool(_)
        | Command::Rank(_)
        | Command::Scrub(_)
        | Command::Session(_)
        | Command::Setting(_)
        | Command::Subtree(_)
        | Command::Token(_)
        | Command::User(_) => true,
        _ => false,
    }
}

/// Returns the user of a command line. `default` is the user without `--uid` and `--gid`.
pub fn acting_user(args: &Args, default: Caller) -> Caller {
    let mut user = match args.uid {
        Some(0) => Caller::default(),
        // The supplementary groups of the caller are not those of another user.
        Some(uid) if uid != default.uid => Caller { uid, gid: default.gid, ..Caller::default() },
        _ => default,
    };
    if let Some(gid) = args.gid {
        user.gid = gid;
    }
    user
}
