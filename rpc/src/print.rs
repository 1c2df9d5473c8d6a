//! Messages of programs. In contrast to `println!`, they do not panic if nobody reads, and cannot control a terminal.

use std::fmt::Arguments;
use std::io::Write;

/// Writes a text, and ignores errors. The macros call this.
pub fn write(mut output: impl Write, text: Arguments<'_>, end: &str) {
    let _ = output.write_all(pando_proto::without_escapes(&format!("{text}{end}")).as_bytes());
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
