//! `pando workspace`: a local job whose tree stays mounted on the host, from one step of a pipeline to the next.
//!
//! `open` starts a `daemon`, which serves the mount. The other commands find it by the table of mounts, and talk to it
//! through the socket of that mount. So there is no state that could outlive it, except for a dead mount.

mod daemon;
mod messages;

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use pando_fuse::supervisor::control;
use pando_fuse::{Link, MountEntry, MountPoint};
use pando_job::Finish;
use pando_launcher::{LEFTOVERS_CURE, STEP_VARIABLE, Users, git_settings, list_ahead, mark_of_step};

use self::messages::{Answer, Close, Request, Status};
use super::job::{BASE_VARIABLE, OWN_FAILURE, Printer, mount_point};
use crate::args::{CloseArgs, OpenArgs, WorkspaceCommand};
use crate::failure::{Failure, Result};
use crate::output::{self, object_with, text_of, time_text};
use crate::session::Session;

/// Set for the daemon.
const DAEMON_VARIABLE: &str = "PANDO_WORKSPACE_DAEMON";
/// The longest wait for the status of a daemon.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

pub fn run(session: Result<Session>, command: WorkspaceCommand) -> ExitCode {
    let outcome = session.and_then(|session| match &command {
        WorkspaceCommand::Open(args) if std::env::var_os(DAEMON_VARIABLE).is_some() => daemon::run(&session, args),
        WorkspaceCommand::Open(args) => crate::run(open(&session, args)),
        WorkspaceCommand::Exec { at, command } => crate::run(exec(at, command)),
        WorkspaceCommand::Close(args) => crate::run(close(&session, args)),
        WorkspaceCommand::Ls => crate::run(list(&session)),
    });
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    let code = if let Failure::Printed(code) = failure { code } else { OWN_FAILURE };
    failure.print_with_code(code);
    ExitCode::from(code)
}

/// Returns the mount of the workspace on a directory, also if its daemon has died.
fn find(at: &Path) -> Option<MountEntry> {
    MountEntry::at(at).ok().flatten().filter(MountEntry::is_of_job)
}

/// Returns the mark for the value of `--job` in the table of mounts, which still has it when the daemon is dead or silent.
fn tag_of(job_id: &str) -> String {
    format!("#job-{:016x}", xxhash_rust::xxh3::xxh3_64(job_id.as_bytes()))
}

fn none_at(at: &Path) -> Failure {
    Failure::Local(format!("{}: no workspace is open here: `pando workspace ls` lists the open ones", text_of(at)))
}

fn is_own(entry: &MountEntry) -> bool {
    let user = rustix::process::geteuid();
    user.is_root() || entry.owner == Some(user.as_raw())
}

/// Connects to the daemon of a mount, and returns its status. `None` if it has died.
async fn connect(entry: &MountEntry) -> Result<Option<(Link, Status)>> {
    let refusal = |text: &str| Failure::Local(format!("{}: {text}", text_of(&entry.point)));
    if !is_own(entry) {
        return Err(refusal("the workspace belongs to another user: run the command as that user, or as root"));
    }
    for link in control::connect(entry) {
        let silent = |_| refusal("the process of the workspace does not answer: try again, or use `close --force`");
        if let Ok((Answer::Status(status), _)) =
            tokio::time::timeout(STATUS_TIMEOUT, link.receive()).await.map_err(silent)?
        {
            return Ok(Some((link, status)));
        }
    }
    if MountEntry::is_dead(&entry.point) {
        return Ok(None);
    }
    Err(refusal(
        "this tree belongs to `pando run`, or to another network namespace: run the command where it was opened",
    ))
}

fn died(at: &Path, cure: &str) -> Failure {
    Failure::Local(format!(
        "{}: the workspace has expired, and `pando clone --list` shows its tree if that had changes; or its process was \
         killed, and they are lost: {cure}",
        text_of(at)
    ))
}

fn not_unmounted(at: &Path, error: &io::Error) -> Failure {
    Failure::Local(if error.kind() == io::ErrorKind::ResourceBusy {
        let cure = "stop the programs that `fuser -vm` shows, or discard the workspace with --force";
        format!("{}: the workspace is in use: {error}: {cure}", text_of(at))
    } else {
        let cure = "repair that, or run `pando workspace close --force` as root";
        format!("{}: the workspace cannot be unmounted: {}: {cure}", text_of(at), error.to_string().escape_debug())
    })
}

async fn open(session: &Session, args: &OpenArgs) -> Result<()> {
    if let Some(entry) = find(&args.tree.at) {
        if connect(&entry).await?.is_some() {
            let text =
                "a workspace is open here already: run `pando workspace close` first, or choose another directory";
            return Err(Failure::Local(format!("{}: {text}", text_of(&entry.point))));
        }
        // A runner may kill all processes of a job that has not closed its workspace.
        Users::stop_steps(&entry.device, &[&entry.point]);
        MountPoint::new(entry.point.clone()).detach().await.map_err(|error| not_unmounted(&entry.point, &error))?;
    }
    let at = mount_point(session, &args.tree)?;
    let local = |error| Failure::local("pando workspace", &error);
    let mut line = std::env::args_os();
    let mut command = Command::new(pando_rpc::procfs::path("self", "exe"));
    command.arg0(line.next().unwrap_or_default()).args(line).env(DAEMON_VARIABLE, "1").env_remove(STEP_VARIABLE);
    // The daemon prints its own errors, and lets go of the standard error when it has mounted.
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(local)?;
    let mut answer = String::new();
    if let Some(output) = child.stdout.take() {
        BufReader::new(output).read_line(&mut answer).map_err(local)?;
    }
    let Ok(status) = serde_json::from_str::<Status>(&answer) else {
        return Err(match child.wait().map_err(local)? {
            status if status.code() == Some(OWN_FAILURE.into()) => Failure::Printed(OWN_FAILURE),
            status => Failure::Local(format!("the process of the workspace has exited with {status}: try again")),
        });
    };
    list_ahead(&at, status.entries);
    session.confirm(status_object(&at, Some(&status)))
}

async fn exec(at: &Path, words: &[OsString]) -> Result<()> {
    let entry = find(at).ok_or_else(|| none_at(at))?;
    let cure = "run `pando workspace close --force`, and start the job again";
    let (link, status) = connect(&entry).await?.ok_or_else(|| died(at, cure))?;
    if let Some(failure) = status.failure {
        return Err(Failure::Local(format!("{}: {failure}", text_of(at))));
    }
    link.send(&Request::Use, &[]).await.map_err(|_| died(at, cure))?;
    // From here on, the workspace is in use. The check shows that no `close` has come in between.
    std::env::set_current_dir(&entry.point).map_err(|error| Failure::local(at, &error))?;
    if find(Path::new(".")).is_none_or(|present| present.id != entry.id) {
        return Err(none_at(at));
    }
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env("PWD", &entry.point).env(BASE_VARIABLE, &status.base);
    command.env(STEP_VARIABLE, mark_of_step(&entry.point));
    command.envs(git_settings().into_iter().filter_map(|(name, value)| Some((name, value?))));
    let error = command.exec();
    let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    Failure::local(&words[0], &error).print_with_code(code);
    Err(Failure::Printed(code))
}

/// Refuses to close a workspace that programs use, and makes the kernel write the pages of their mappings. Returns true if
/// the callers of this command would keep it from an ordinary unmount.
fn check_unused(entry: &MountEntry, paths: &[&Path], args: &CloseArgs) -> Result<bool> {
    let steps_of = if args.promote { paths } else { &[] };
    let users = Users::after_wait(&entry.device, steps_of, args.promote, args.stop_leftovers);
    if let Some(names) = users.names() {
        let cure = match args.promote && !args.stop_leftovers {
            _ if users.has_mounts() => "stop the container or remove the mount, or discard the workspace with --force",
            true => LEFTOVERS_CURE,
            false => "stop these processes or change their directory, or discard the workspace with --force",
        };
        return Err(Failure::Local(format!("{}: the workspace is in use by {names}: {cure}", text_of(&entry.point))));
    }
    let _ = std::fs::File::open(&entry.point).map(rustix::fs::syncfs);
    Ok(users.has_callers)
}

async fn close(session: &Session, args: &CloseArgs) -> Result<()> {
    let at = &args.at;
    let Some(entry) = find(at) else { return if args.force { Ok(()) } else { Err(none_at(at)) } };
    if args.job.as_deref().is_some_and(|id| !entry.source.ends_with(&tag_of(id))) {
        let text = "another job has replaced the workspace of this one: let the runner run one job at a time";
        return Err(Failure::Local(format!("{}: {text}", text_of(at))));
    }
    std::env::set_current_dir("/").map_err(|error| Failure::local("/", &error))?;
    let point = MountPoint::new(entry.point.clone());
    // A recipe marks its steps with the path that its user has written.
    let paths = [entry.point.as_path(), at];
    let paths = &paths[..if at.is_absolute() { 2 } else { 1 }];
    let detach = async || point.detach().await.map_err(|error| not_unmounted(at, &error));
    let (link, status) = match connect(&entry).await {
        Ok(Some(connected)) => connected,
        Err(failure) if !args.force || !is_own(&entry) => return Err(failure),
        _ => {
            Users::stop_steps(&entry.device, paths);
            detach().await?;
            return if args.force { Ok(()) } else { Err(died(at, "it is unmounted now, so start the job again")) };
        }
    };
    let mut finish = Finish {
        has_succeeded: !args.force,
        promotes: args.promote,
        skips_if_changed: args.skip_if_changed,
        kept_for: args.keep,
        is_json: session.json,
        skipped: None,
    };
    let detaches = match if args.force { Ok(true) } else { check_unused(&entry, paths, args) } {
        Err(failure) if status.is_best_effort && finish.needs_clone() => {
            finish.give_up(failure.line().unwrap_or_default(), &Printer);
            true
        }
        checked => checked?,
    };
    Users::stop_steps(&entry.device, paths);
    let request = Request::Close(Close { finish, is_forced: args.force, detaches });
    let asking = async {
        link.send(&request, &[io::stderr().as_fd()]).await?;
        link.receive().await
    };
    match asking.await {
        Ok((Answer::Closed { has_succeeded: true }, _)) => Ok(()),
        _ if args.force => detach().await,
        Ok((Answer::Closed { has_succeeded: false }, _)) => Err(Failure::Printed(OWN_FAILURE)),
        _ => {
            let text = "the process of the workspace has exited meanwhile, and left either the old base or the new one";
            Err(Failure::Local(format!("{}: {text}: run `pando workspace close --force`", text_of(at))))
        }
    }
}

fn state_of(status: Option<&Status>) -> &'static str {
    match status {
        None => "dead",
        Some(status) if status.failure.is_some() => "failed",
        Some(_) => "open",
    }
}

fn status_object(at: &Path, status: Option<&Status>) -> serde_json::Map<String, serde_json::Value> {
    let mut object = object_with(at, [("state", state_of(status).into())]);
    if let Some(status) = status {
        output::put_name(&mut object, "base", status.base.as_encoded_bytes());
        output::put_name(&mut object, "promotes_to", status.target.as_encoded_bytes());
        object.insert("pid".to_owned(), status.pid.into());
        object.insert("expires_ns".to_owned(), status.expires_ns.into());
        object.insert("not_expired_because".to_owned(), status.unexpired.clone().into());
    }
    object
}

async fn list(session: &Session) -> Result<()> {
    let mut entries = MountEntry::all().map_err(|error| Failure::local("/proc", &error))?;
    // A bind mount shows the workspace of an earlier entry.
    let mut devices = std::collections::BTreeSet::new();
    entries.retain(|entry| entry.is_of_job() && is_own(entry) && devices.insert(entry.device.clone()));
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for entry in entries {
        // The tree of `pando run` is no workspace.
        let Ok(found) = connect(&entry).await else { continue };
        let status = found.map(|(_, status)| status);
        if session.json {
            output::object(status_object(&entry.point, status.as_ref()))?;
        }
        if let Some(cause) = status.as_ref().and_then(|status| status.unexpired.as_ref()) {
            notes.push(format!("{} stays open, because its tree could not be kept: {cause}", text_of(&entry.point)));
        }
        let details = status.as_ref().map_or([(); 4].map(|()| "-".to_owned()), |status| {
            let [base, target] = [&status.base, &status.target].map(|path| text_of(&PathBuf::from(path)));
            [base, target, status.pid.to_string(), time_text(status.expires_ns)]
        });
        rows.push([text_of(&entry.point), state_of(status.as_ref()).to_owned()].into_iter().chain(details).collect());
    }
    if session.json {
        return Ok(());
    }
    output::table(&["DIR", "STATE", "FROM", "PROMOTES TO", "PID", "EXPIRES"], &rows)?;
    notes.into_iter().try_for_each(output::line)
}
