//! Log output of programs.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;

use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

/// Environment variable that selects what is logged, such as `info,pando_mds=debug`.
const VARIABLE: &str = "RUST_LOG";
/// The socket of the machine's log daemon.
pub const SYSLOG_PATH: &str = "/dev/log";
/// The facility `daemon` in the priority of a message (RFC 3164).
const SYSLOG_DAEMON: u8 = 3 << 3;

/// The socket that sends to syslog, after [`switch_to_syslog`].
static SYSLOG: OnceLock<UnixDatagram> = OnceLock::new();

/// The writer for lines of a level. Each line arrives in one call.
#[derive(Clone, Copy)]
struct Output(Level);

impl MakeWriter<'_> for Output {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Self {
        Self(*metadata.level())
    }
}

impl io::Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(socket) = SYSLOG.get() else {
            // Fields may contain names that users have chosen.
            crate::print::write(io::stderr(), format_args!("{}", String::from_utf8_lossy(line)), "");
            return Ok(line.len());
        };
        let severity = match self.0 {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let header = format!("<{}>pando[{}]: ", SYSLOG_DAEMON | severity, std::process::id());
        // A log daemon that is away or slow must not stop the program.
        let _ = socket.send_to(&[header.as_bytes(), line.trim_ascii_end()].concat(), SYSLOG_PATH);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the log, and the messages of panics, to syslog from now on.
///
/// # Errors
/// The process cannot open a socket.
pub fn switch_to_syslog() -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    let _ = SYSLOG.set(socket);
    std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    Ok(())
}

/// Logs to standard error. `RUST_LOG` selects the content, otherwise `default` does. Both are lists of levels, or of
/// `target=level`.
pub fn log_to_stderr(default: &'static str) {
    let (targets, refused) = targets(std::env::var(VARIABLE).ok().as_deref(), default);
    let output = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(Output(Level::INFO));
    // Tests of one process may call this several times. The first call counts.
    let _ = tracing_subscriber::registry().with(output).with(without_secrets(targets)).try_init();
    if let Some(error) = refused {
        tracing::warn!("{VARIABLE} is ignored, use a list such as `info,pando_mds=debug`: {error}");
    }
}

/// Silences the library of the S3 gateway, which logs valid signatures. A longer target would overrule a shorter one.
fn without_secrets(targets: Targets) -> Targets {
    let named = targets.iter().map(|(target, _)| target).filter(|target| target.starts_with("s3s"));
    targets.clone().with_targets(named.chain(["s3s"]).map(|target| (target, tracing::level_filters::LevelFilter::OFF)))
}

fn targets(chosen: Option<&str>, default: &str) -> (Targets, Option<String>) {
    let parse = |text: &str| text.parse::<Targets>().map_err(|error| error.to_string());
    let default = || parse(default).unwrap_or_default();
    match chosen.filter(|text| !text.is_empty()).map(parse) {
        None => (default(), None),
        Some(Ok(targets)) => (targets, None),
        Some(Err(error)) => (default(), Some(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_variable_shows_the_signatures_of_s3_requests() {
        for text in ["trace", "s3s=debug", "s3=debug", "info,s3s::ops=trace"] {
            assert!(!without_secrets(targets(Some(text), "").0).would_enable("s3s::ops::signature", &Level::ERROR));
        }
    }

    #[test]
    fn the_variable_wins_unless_it_is_wrong() {
        let (chosen, refused) = targets(Some("warn,pando_mds=debug"), "info");
        assert!(refused.is_none() && chosen.would_enable("pando_mds::rank", &Level::DEBUG));
        assert!(!chosen.would_enable("pando_osd", &Level::INFO));
        for (text, wrong) in [(None, false), (Some(""), false), (Some("a=b=c"), true)] {
            let (chosen, refused) = targets(text, "info,fjall=warn");
            assert_eq!(refused.is_some(), wrong, "{text:?}");
            assert!(chosen.would_enable("pando_osd", &Level::INFO) && !chosen.would_enable("fjall", &Level::INFO));
        }
    }
}
