//! Errors of commands: their text, their JSON form, and the exit codes.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use pando_client::internal::is_refusal_of_user;
use pando_job::JobError;
use pando_proto::{Errno, Reason};
use serde_json::{Map, Value};

use crate::{mount_paths, output};

/// True if errors are printed as JSON. Global, because standard error belongs to the whole process.
static JSON: AtomicBool = AtomicBool::new(false);

/// Makes this process print all errors as JSON, or as text.
pub fn print_as_json(is_json: bool) {
    JSON.store(is_json, Ordering::Relaxed);
}

/// Returns true if this process prints its errors as JSON.
pub fn prints_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

/// Exit code if the cluster cannot be reached.
pub const UNREACHABLE: u8 = 3;

/// Prints what a command has done before an error, on standard error. With `--json` it is an object: `note` (that
/// text), `files`, `bytes`.
pub fn print_note(text: &str, files: u64, bytes: u64) {
    if JSON.load(Ordering::Relaxed) {
        pando_rpc::complain!("{}", serde_json::json!({"note": text, "files": files, "bytes": bytes}));
    } else {
        pando_rpc::complain!("pando: {text}");
    }
}

/// A result whose error is usually a [`Failure`].
pub type Result<T, E = Failure> = std::result::Result<T, E>;

/// Reason why a command has failed.
#[derive(Debug)]
pub enum Failure {
    /// The cluster has refused a request.
    Operation(pando_proto::Error, Option<&'static str>),
    /// The state of the cluster does not allow the command.
    Refused(pando_proto::Error, Option<&'static str>),
    /// No rank serves the request, although the mons answer. Contains the number of ranks that are up, and of all
    /// ranks.
    NotServed(pando_proto::Error, u32, u32),
    /// An error on this machine, for example at a local file.
    Local(String),
    /// The reader of the output has ended. No error is printed.
    OutputClosed,
    /// Wrong usage that was found only at run time.
    Usage(String),
    /// A signal has interrupted the command. Contains the exit code; no error is printed.
    Interrupted(u8),
    /// The error was already printed, and the command continued with other paths.
    Printed(u8),
}

impl Failure {
    pub(crate) fn without_gateway() -> Self {
        Self::Usage("this program has no S3 gateway: build it with `cargo build --release --features s3`".to_owned())
    }

    pub(crate) fn local(what: impl AsRef<Path>, error: &io::Error) -> Self {
        let what = output::shown(what.as_ref().as_os_str().as_encoded_bytes());
        Self::Local(format!("{what}: {error}"))
    }

    /// Returns the failure after a signal. As in shells, the exit code is 128 plus its number.
    pub(crate) fn by_signal(number: i32) -> Self {
        Self::Interrupted(128 + number as u8)
    }

    pub(crate) fn output(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::local("standard output", error),
        }
    }

    /// Adds advice to the error.
    pub fn hint(self, on: Errno, hint: &'static str) -> Self {
        match self {
            Self::Operation(error, None) if error.errno == on => Self::Operation(error, Some(hint)),
            other => other,
        }
    }

    /// Replaces the text of the error.
    pub fn saying(self, message: impl Into<String>) -> Self {
        match self {
            Self::Operation(error, hint) => {
                // With other words, a refusal by mode bits would pass for one that names its own cure.
                let is_by_mode = is_refusal_of_user(&error);
                let hint = hint.or_else(|| usual_hint(error.errno).filter(|_| is_by_mode));
                Self::Operation(pando_proto::Error { message: message.into(), ..error }, hint)
            }
            other => other,
        }
    }

    /// Marks a refused request as valid: only the state of the cluster did not allow it. Errors with EPROTO stay,
    /// because no mon has seen the request.
    pub fn by_state(self) -> Self {
        match self {
            Self::Operation(error, hint) if error.reason == Reason::InvalidRequest && error.errno != Errno::EPROTO => {
                Self::Refused(error, hint)
            }
            other => other,
        }
    }

    /// Adds the number of ranks that are up, if a mon answers.
    pub fn seen_by_mons(self, ranks: Option<(u32, u32)>) -> Self {
        match (self, ranks) {
            (Self::Operation(error, None), Some((up, of))) => Self::NotServed(error, up, of),
            (other, _) => other,
        }
    }

    /// Replaces the path in the error by the one of these paths that ends with it, because a server knows only the part
    /// of a path below its subtree.
    pub fn at_one_of(self, paths: &[&Path]) -> Self {
        let Self::Operation(error, hint) = self else { return self };
        let said = error.path.as_deref().map(|path| path.strip_prefix(b"/").unwrap_or(path).to_vec());
        let ends = |path: &&&Path| said.as_ref().is_some_and(|said| path.ends_with(OsStr::from_bytes(said)));
        let found: Vec<_> = paths.iter().filter(ends).collect();
        match found[..] {
            [path] => Self::Operation(error, hint).at(path),
            _ => Self::Operation(error, hint),
        }
    }

    /// Sets the path of the error, because a server does not know the path of an open file.
    pub fn at(self, path: &Path) -> Self {
        match self {
            Self::Operation(error, hint) => Self::Operation(error.at(path.as_os_str().as_encoded_bytes()), hint),
            Self::Refused(error, hint) => Self::Refused(error.at(path.as_os_str().as_encoded_bytes()), hint),
            other => other,
        }
    }

    /// The error of the cluster, if it has refused a request.
    pub(crate) fn errno(&self) -> Option<Errno> {
        match self {
            Self::Operation(error, _) => Some(error.errno),
            _ => None,
        }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Operation(error, _) if is_unreachable(error) => UNREACHABLE,
            Self::NotServed(..) => UNREACHABLE,
            Self::Operation(error, _) if error.reason == Reason::InvalidRequest => 2,
            Self::Operation(..) | Self::Refused(..) | Self::Local(_) => 1,
            Self::OutputClosed => 0,
            Self::Usage(_) => 2,
            Self::Interrupted(code) | Self::Printed(code) => *code,
        }
    }

    /// Prints one line on standard error: `pando: PATH: message (ERRNO); what to do`. With `--json` it is an object:
    /// `error` (that text), `errno` (its name, or null), `path` (if there is one), `exit_code`.
    pub(crate) fn print(&self) {
        self.print_with_code(self.exit_code());
    }

    /// Prints the error of a command that has exit codes of its own.
    pub(crate) fn print_with_code(&self, code: u8) {
        match self.line() {
            None => {}
            Some(_) if JSON.load(Ordering::Relaxed) => {
                let mut object = self.object();
                object.insert("exit_code".to_owned(), code.into());
                pando_rpc::complain!("{}", Value::Object(object));
            }
            Some(line) => pando_rpc::complain!("pando: {line}"),
        }
    }

    pub fn object(&self) -> Map<String, Value> {
        let error = match self {
            Self::Operation(error, _) | Self::Refused(error, _) | Self::NotServed(error, ..) => Some(error),
            _ => None,
        };
        let mut fields = Map::new();
        fields.insert("error".to_owned(), self.line().into());
        fields.insert("errno".to_owned(), error.map(|error| error.errno.to_string()).into());
        if let Some(path) = error.and_then(|error| error.path.as_deref()) {
            output::put_name(&mut fields, "path", path);
        }
        fields.insert("exit_code".to_owned(), self.exit_code().into());
        fields
    }

    pub fn line(&self) -> Option<String> {
        let line = match self {
            Self::Operation(error, hint) | Self::Refused(error, hint) => {
                line_for_path_on_mount(error).unwrap_or_else(|| operation_line(error, *hint))
            }
            Self::NotServed(error, up, of) => not_served_line(error, *up, *of),
            Self::Local(text) | Self::Usage(text) => text.clone(),
            Self::OutputClosed | Self::Interrupted(_) | Self::Printed(_) => return None,
        };
        Some(pando_proto::without_escapes(&line).into_owned())
    }
}

/// True if the cluster cannot be reached. A timeout that a rank reports does not count, because the rank has answered.
fn is_unreachable(error: &pando_proto::Error) -> bool {
    let answered = error.rank.is_some() && error.errno == Errno::ETIMEDOUT;
    !answered && matches!(error.reason, Reason::Unavailable | Reason::Timeout | Reason::NotOwner)
}

fn not_served_line(error: &pando_proto::Error, up: u32, of: u32) -> String {
    let path = error.path.as_deref().map(|path| format!("{}: ", output::shown(path))).unwrap_or_default();
    let what = match up {
        0 => "no metadata server is up; start one (pando-mds), `pando rank ls` lists them".to_owned(),
        _ => format!("the mons answer, and {up} of {of} metadata servers are up; `pando status` names the cause"),
    };
    format!("{path}{} ({}); {what}", error.message, error.errno)
}

/// Explains an ENOENT at a path that is one on a mount. The causes that the error itself gives would mislead then.
fn line_for_path_on_mount(error: &pando_proto::Error) -> Option<String> {
    if error.errno != Errno::ENOENT {
        return None;
    }
    let (typed, meant) = mount_paths::meant_by(error.path.as_deref().map(|path| Path::new(OsStr::from_bytes(path))))?;
    let [typed, meant] = [typed, &meant].map(output::text_of);
    Some(format!("{typed}: no such path in the cluster (ENOENT); this is a path on a mount: use {meant}"))
}

fn operation_line(error: &pando_proto::Error, hint: Option<&str>) -> String {
    let path = error.path.as_deref().map(|path| format!("{}: ", output::shown(path))).unwrap_or_default();
    let hint = match hint {
        Some(hint) => Some(hint),
        // A mon has answered, and named the cure.
        None if error.message.contains("the mons have no majority") => None,
        None if is_unreachable(error) => Some(
            "is the cluster running? `pando up` starts one, `--mons HOST:PORT` names another, `pando status` checks it",
        ),
        // A refusal of the credential names its own cure.
        None if error.reason == Reason::InvalidRequest => None,
        // So does a refusal by the rights of the credential, or by a lock.
        None if is_refusal(error) && !is_refusal_of_user(error) => None,
        None => usual_hint(error.errno),
    };
    let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
    format!("{path}{} ({}){hint}", error.message, error.errno)
}

fn is_refusal(error: &pando_proto::Error) -> bool {
    matches!(error.errno, Errno::EACCES | Errno::EPERM)
}

fn usual_hint(errno: Errno) -> Option<&'static str> {
    match errno {
        Errno::EACCES | Errno::EPERM => Some("`pando ls -l` shows the permissions, `--uid 0` acts as root"),
        Errno::ENOSPC => Some("`pando df` shows the space"),
        Errno::ESTALE => Some("run the command again"),
        _ => None,
    }
}

impl From<pando_client::Error> for Failure {
    fn from(error: pando_client::Error) -> Self {
        Self::Operation(error.into(), None)
    }
}

impl From<pando_mirror::MirrorError> for Failure {
    fn from(error: pando_mirror::MirrorError) -> Self {
        match error {
            pando_mirror::MirrorError::Call(error) => error.into(),
            other => Self::Local(other.to_string()),
        }
    }
}

impl From<JobError> for Failure {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Operation(error, hint) => Self::Operation(error, hint),
            JobError::Local(text) => Self::Local(text),
            JobError::Usage(text) => Self::Usage(text),
        }
    }
}

impl From<pando_proto::Error> for Failure {
    fn from(error: pando_proto::Error) -> Self {
        Self::Operation(error, None)
    }
}

/// Collects the errors of a command that continues after an error, and remembers the worst one.
#[derive(Default)]
pub struct Failures(u8);

impl Failures {
    /// Prints an error. Returns `Err` if the command cannot continue.
    pub fn note(&mut self, outcome: Result<()>) -> Result<()> {
        match outcome {
            Ok(()) => Ok(()),
            Err(failure @ Failure::OutputClosed) => Err(failure),
            Err(failure) if failure.exit_code() == UNREACHABLE => Err(failure),
            Err(failure) => {
                failure.print();
                self.0 = self.0.max(failure.exit_code());
                Ok(())
            }
        }
    }

    pub fn finish(self) -> Result<()> {
        if self.0 == 0 { Ok(()) } else { Err(Failure::Printed(self.0)) }
    }
}
