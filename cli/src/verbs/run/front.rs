//! The process that the user has started. It runs the program, and ends as that one does.

use std::io;
use std::path::Path;

use pando_launcher::isolation::{self, Gateway};
use pando_launcher::namespaces::TemporaryDir;
use pando_launcher::{Addresses, Job, OnLeftovers, Server, git_settings, list_ahead};

use crate::args::RunArgs;
use crate::failure::{Failure, Result};
use crate::verbs::job::{BASE_VARIABLE, OWN_FAILURE};

fn own_failure(error: io::Error) -> Failure {
    Failure::local("pando run", &error)
}

/// Returns the exit code.
pub fn run(args: &RunArgs, at: &Path) -> Result<u8> {
    let mut server = Server::start().map_err(own_failure)?;
    let [Some(number), Some(base), Some(temporary), Some(entries)] = [(); 4].map(|()| server.read_word()) else {
        return await_end(server).and(Ok(OWN_FAILURE));
    };
    let number = number.to_string_lossy().parse().unwrap_or(0);
    let (job, _gateway) = match enter(&mut server, number, at, temporary.as_ref(), args.isolate) {
        Ok(entered) => entered,
        Err(error) => return await_end(server).and(Err(Failure::local(at, &error))),
    };
    let _temporary = TemporaryDir::of_server(temporary.clone().into());
    let mut addresses = Addresses::new(Path::new(&temporary), args.isolate);
    let mut variables = std::mem::take(&mut addresses.variables);
    variables.extend([("PWD".into(), Some(at.into())), (BASE_VARIABLE.into(), Some(base))]);
    list_ahead(at, entries.to_string_lossy().parse().unwrap_or(0));
    if args.promote {
        variables.extend(git_settings());
    }
    let program = match job.start(&args.command, variables) {
        Ok(program) => program,
        Err(error) => {
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            Failure::local(&args.command[0], &error).print_with_code(code);
            return await_end(server).and(Ok(code));
        }
    };
    let on_leftovers = match args.tree.best_effort {
        _ if args.stop_leftovers => OnLeftovers::Promote,
        true => OnLeftovers::Skip,
        false => OnLeftovers::Fail,
    };
    let (ending, fault) = job.supervise(program, args.promote.then_some(on_leftovers)).map_err(own_failure)?;
    await_end(server)?;
    fault.map_or_else(|| Ok(ending.imitate()), |text| Err(Failure::Local(text)))
}

/// Moves this process into the job.
fn enter<'a>(
    server: &'a mut Server,
    number: u32,
    at: &'a Path,
    temporary: &Path,
    is_isolated: bool,
) -> io::Result<(Job<'a>, Option<Gateway>)> {
    let gateway = is_isolated.then(|| Gateway::start(number)).transpose()?;
    let job = Job::enter(server, number, at)?;
    gateway.iter().try_for_each(|gateway| isolation::enter(gateway, at, temporary))?;
    Ok((job, gateway))
}

/// Waits until the server has ended. It has printed its own failure.
fn await_end(server: Server) -> Result<()> {
    match server.await_end(OWN_FAILURE).map_err(own_failure)? {
        status if status.success() => Ok(()),
        status if status.code() == Some(OWN_FAILURE.into()) => Err(Failure::Printed(OWN_FAILURE)),
        status => Err(Failure::Local(format!("the process of the mount has exited with {status}: run the job again"))),
    }
}
