//! Messages of programs. In contrast to `println!`, they do not panic if nobody reads, and cannot control a terminal.

use std::fmt::{Arguments, Display};
use std::io::Write;
use std::process::ExitCode;

/// Exit code for wrong usage, as clap uses it.
pub const USAGE: u8 = 2;

/// Writes a text, and ignores errors. The macros call this.
pub fn write(mut output: impl Write, text: Arguments<'_>, end: &str) {
    let _ = output.write_all(pando_proto::without_escapes(&format!("{text}{end}")).as_bytes());
}

/// Prints the error that has ended a daemon, and returns the exit code that comes with it.
pub fn end_daemon(program: &str, outcome: Result<(), (u8, impl Display)>) -> ExitCode {
    let Err((code, error)) = outcome else { return ExitCode::SUCCESS };
    // The error is one line: a backtrace does not help a user who has mistyped a path.
    write(std::io::stderr(), format_args!("{program}: {error:#}"), "\n");
    ExitCode::from(code)
}

/// Prints a line on standard output.
#[macro_export]
macro_rules! say {
    ($($part:tt)*) => { $crate::print::write(::std::io::stdout(), format_args!($($part)*), "\n") };
}

/// Prints a line on standard error.
#[macro_export]
macro_rules! complain {
    ($($part:tt)*) => { $crate::print::write(::std::io::stderr(), format_args!($($part)*), "\n") };
}
