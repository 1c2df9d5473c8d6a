//! The process that the user has started. It runs the program, and ends as that one does.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::program::{self, Ending, Program};
use super::{OWN_FAILURE, SERVER_VARIABLE, SUCCEEDED, namespaces};
use crate::args::RunArgs;
use crate::failure::Failure;

/// The longest wait for the process of a server that has closed its output, and the pause between two looks.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the exit code.
pub fn run(args: &RunArgs, at: &Path) -> Result<u8, Failure> {
    let local = |error| Failure::local("pando run", &error);
    program::keep_exit_codes().map_err(local)?;
    let mut line = std::env::args_os();
    let mut server = Command::new("/proc/self/exe");
    server.arg0(line.next().unwrap_or_default()).args(line).env(SERVER_VARIABLE, "1");
    let mut server = server.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(local)?;
    let words = server.stdout.iter_mut().flat_map(|output| BufReader::new(output).split(0));
    let words = Vec::from_iter(words.take(2).map_while(Result::ok).map(OsString::from_vec));
    let [process, workspace] = &words[..] else { return end_of(server).and(Ok(OWN_FAILURE)) };

    let entered = namespaces::enter(&Path::new("/proc").join(process)).and_then(|()| std::env::set_current_dir(at));
    let variables = [("PWD".into(), at.into()), ("PANDO_WORKSPACE".into(), workspace.clone())];
    let git = git_settings().map(|(name, value)| (name.into(), value.into()));
    let program = match entered.map(|()| Program::start(&args.command, variables.into_iter().chain(git))) {
        Ok(Ok(program)) => program,
        Ok(Err(error)) => {
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            Failure::local(&args.command[0], &error).print_with_code(code);
            return end_of(server).and(Ok(code));
        }
        Err(error) => return end_of(server).and(Err(Failure::local(at, &error))),
    };
    tell(&server, &program.id().to_string());
    let ending = program.supervise(|| !matches!(server.try_wait(), Ok(None))).map_err(local)?;
    tell(&server, if ending == Ending::Exited(0) { SUCCEEDED } else { "failed" });
    end_of(server)?;
    Ok(ending.imitate())
}

/// Sends a line. If the server has gone, its exit code shows that.
fn tell(server: &Child, line: &str) {
    let _ = server.stdin.as_ref().map(|mut input| input.write_all(format!("{line}\n").as_bytes()));
}

/// Waits until the server has ended. It has printed its own failure.
fn end_of(mut server: Child) -> Result<(), Failure> {
    drop(server.stdin.take());
    let last_word = server.stdout.take().and_then(|output| io::read_to_string(output).ok());
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let status = loop {
        match server.try_wait().map_err(|error| Failure::local("pando run", &error))? {
            Some(status) => break status,
            None if Instant::now() < deadline => std::thread::sleep(EXIT_POLL_INTERVAL),
            None if last_word.as_deref() == Some(SUCCEEDED) => return Ok(()),
            None => return Err(Failure::Printed(OWN_FAILURE)),
        }
    };
    match status {
        status if status.success() => Ok(()),
        status if status.code() == Some(OWN_FAILURE.into()) => Err(Failure::Printed(OWN_FAILURE)),
        status => Err(Failure::Local(format!("the process of the mount has ended with {status}: run the job again"))),
    }
}

/// Returns the variables by which git ignores that each clone has its own inode numbers. Those of the caller stay in force.
fn git_settings() -> [(String, String); 3] {
    let count: u16 = std::env::var("GIT_CONFIG_COUNT").ok().and_then(|count| count.parse().ok()).unwrap_or(0);
    [
        ("GIT_CONFIG_COUNT".to_owned(), (u32::from(count) + 1).to_string()),
        (format!("GIT_CONFIG_KEY_{count}"), "core.checkStat".to_owned()),
        (format!("GIT_CONFIG_VALUE_{count}"), "minimal".to_owned()),
    ]
}
