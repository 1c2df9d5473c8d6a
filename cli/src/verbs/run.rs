//! `pando run`: a program runs in its own clone, which is mounted in a namespace of its own.
//!
//! The process that the user starts is the `front`. It starts a `server`, which makes the `workspace` and serves the mount. The
//! front then enters the `namespaces` of the server, and runs the `program`. The server has left the terminal, so Ctrl-C and
//! Ctrl-Z do not reach the mount. The clone follows the session of the server (R128), so it also ends if both are killed.
//!
//! The `processes` of the job stop with it. Its build servers have `addresses` of their own, so no other job finds them.
//!
//! The two talk through the standard input and output of the server:
//! 1. The server sends its id in `/proc`, the path of the clone, and the job's temporary directory. A zero byte ends each word.
//! 2. The front sends a line with `started` and the id of the program.
//! 3. For each line `changes`, the server sends the number of changes that the mount has seen.
//! 4. The front sends the line `succeeded` or `failed`. If it goes away instead, the server kills the processes of the job.
//! 5. The server sends `succeeded` if it has, and closes its outputs. A hanging cache disk may keep its process from ending.

mod addresses;
mod front;
mod leftovers;
mod namespaces;
mod place;
mod processes;
mod program;
mod server;
mod ssh;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use crate::args::RunArgs;
use crate::failure::Failure;
use crate::output::text_of;
use crate::session::Session;

/// Set for the server.
const SERVER_VARIABLE: &str = "PANDO_RUN_SERVER";
const STARTED: &str = "started";
const CHANGES: &str = "changes";
const SUCCEEDED: &str = "succeeded";
/// The exit code for a failure of this command, as env(1) has it.
const OWN_FAILURE: u8 = 125;

pub fn run(session: Result<Session, Failure>, args: &RunArgs) -> ExitCode {
    let is_server = std::env::var_os(SERVER_VARIABLE).is_some();
    let outcome = session.and_then(|session| {
        let at = mount_point(&session, args)?;
        if is_server { server::run(&session, args, &at).map(|()| 0) } else { front::run(args, &at) }
    });
    let code = outcome.unwrap_or_else(|failure| {
        failure.print_with_code(OWN_FAILURE);
        OWN_FAILURE
    });
    if is_server {
        server::announce_end(code == 0);
    }
    ExitCode::from(code)
}

/// Returns the absolute path of `--at`, if it can be used.
fn mount_point(session: &Session, args: &RunArgs) -> Result<PathBuf, Failure> {
    let refusal = |text: String| Failure::Local(format!("--at {}: {text}", text_of(&args.at)));
    let at =
        args.at.canonicalize().map_err(|error| refusal(format!("{error}: create this local directory with mkdir")))?;
    if !at.is_dir() {
        return Err(refusal("this is not a directory: name a local one".to_owned()));
    }
    // The mount needs these files, and must not wait for itself.
    let own_files = ["/dev/fuse", "/proc/self", "/etc/hosts"].map(PathBuf::from);
    let credential = session.credential.iter().flat_map(|path| [path.clone(), path.canonicalize().unwrap_or_default()]);
    match own_files.into_iter().chain(credential).find(|path| path.starts_with(&at)) {
        Some(path) => Err(refusal(format!("the tree would hide {}: choose another directory", text_of(&path)))),
        None => Ok(at),
    }
}
