//! `pando run`: a program runs in its own copy of a tree, which is mounted in a namespace of its own.
//!
//! The process that the user starts is the `front`. It starts a `server`, which serves the mount. See [`pando_launcher`].

mod front;
mod server;

use std::process::ExitCode;

use pando_launcher::server::SERVER_VARIABLE;

use super::job::{OWN_FAILURE, mount_point};
use crate::args::RunArgs;
use crate::failure::Result;
use crate::session::Session;

pub fn run(session: Result<Session>, args: &RunArgs) -> ExitCode {
    let is_server = std::env::var_os(SERVER_VARIABLE).is_some();
    let args = &RunArgs { tree: args.tree.of_branch(), ..args.clone() };
    let outcome = session.and_then(|session| {
        let at = mount_point(&session, &args.tree)?;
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
