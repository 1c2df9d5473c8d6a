//! Output of commands: text for users, JSON for programs.
//!
//! JSON of a file, from `pando ls`, `stat` and `find`: `name`, `kind` (`file`, `directory`, `symlink`, `fifo`,
//! `socket`, `char-device`, `block-device`), `ino`, `mode` (a number), `uid`, `gid`, `nlink`, `size` (bytes),
//! `atime_ns`, `mtime_ns`, `ctime_ns`, `birth_time_ns` (since 1970, UTC), `entries` (of a directory), `target` (of a
//! symlink).
//! `ls` without `-l` prints only `name`, `kind` and `ino`. So does `ls -l` for the entries of a directory that the user
//! may not search.
//! Bytes of a name that are not UTF-8 are printed as `\xNN`, and the object has `"escaped": true`.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use pando_client::{FileKind, Metadata};
pub use pando_proto::shown;
use serde_json::{Map, Value, json};

use crate::failure::{Failure, Result};

/// Adds a name to a JSON object under `key`.
pub fn put_name(object: &mut Map<String, Value>, key: &str, name: &[u8]) {
    let text = str::from_utf8(name);
    object.insert(key.to_owned(), text.map_or_else(|_| shown(name), str::to_owned).into());
    if text.is_err() {
        object.insert("escaped".to_owned(), true.into());
    }
}

/// Returns a path as text.
pub fn text_of(path: &Path) -> String {
    shown(path.as_os_str().as_encoded_bytes())
}

/// Returns the JSON object `rest`, with a name under `key`.
pub fn named(key: &str, name: &[u8], rest: Value) -> Map<String, Value> {
    let Value::Object(mut object) = rest else { unreachable!("the callers write objects") };
    put_name(&mut object, key, name);
    object
}

/// Returns a JSON object with the key `path`, and further ones.
pub fn object_with<const N: usize>(path: &Path, rest: [(&str, Value); N]) -> Map<String, Value> {
    named("path", path.as_os_str().as_encoded_bytes(), Value::from_iter(rest))
}

/// Returns the nanoseconds since 1970.
pub fn nanos(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

/// Prints a line on standard output. It cannot control a terminal, whatever names it contains.
pub fn line(text: impl AsRef<str>) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", pando_proto::without_escapes(text.as_ref())).map_err(|error| Failure::output(&error))
}

/// Prints a JSON object on standard output.
pub fn object(object: impl Into<Value>) -> Result<()> {
    line(object.into().to_string())
}

/// Returns the name of a kind, such as `file`.
pub fn kind_word(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Fifo => "fifo",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "char-device",
        FileKind::BlockDevice => "block-device",
    }
}

/// Returns the JSON fields of a file.
pub fn file_object(name: &[u8], metadata: &Metadata, target: Option<&[u8]>) -> Map<String, Value> {
    let attr = metadata.as_proto();
    let rest = json!({
        "kind": kind_word(metadata.kind()),
        "ino": attr.ino,
        "mode": metadata.mode(),
        "uid": attr.uid,
        "gid": attr.gid,
        "nlink": attr.nlink,
        "size": attr.size,
        "atime_ns": attr.atime,
        "mtime_ns": attr.mtime,
        "ctime_ns": attr.ctime,
        "birth_time_ns": attr.birth_time,
    });
    let mut fields = named("name", name, rest);
    if metadata.is_dir() {
        fields.insert("entries".to_owned(), attr.entries.into());
    }
    if let Some(target) = target {
        put_name(&mut fields, "target", target);
    }
    fields
}

fn kind_letter(kind: FileKind) -> char {
    match kind {
        FileKind::File => '-',
        FileKind::Directory => 'd',
        FileKind::Symlink => 'l',
        FileKind::Fifo => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    }
}

/// Returns the mode of a file of which only the kind is known: `d?????????`.
pub fn mode_unknown(kind: FileKind) -> String {
    format!("{}?????????", kind_letter(kind))
}

/// Formats a mode like `ls -l`: `drwxr-xr-x`.
pub fn mode_text(kind: FileKind, mode: u32) -> String {
    let mut text = String::with_capacity(10);
    text.push(kind_letter(kind));
    for (shift, special, set, unset) in [(6, 0o4000, 's', 'S'), (3, 0o2000, 's', 'S'), (0, 0o1000, 't', 'T')] {
        let bits = mode >> shift;
        text.push(if bits & 4 != 0 { 'r' } else { '-' });
        text.push(if bits & 2 != 0 { 'w' } else { '-' });
        text.push(match (mode & special != 0, bits & 1 != 0) {
            (false, false) => '-',
            (false, true) => 'x',
            (true, false) => unset,
            (true, true) => set,
        });
    }
    text
}

/// Formats a time in UTC: `2026-11-30 11:38:59`.
pub fn time_text(nanos: i64) -> String {
    let time = jiff::Timestamp::from_second(nanos.div_euclid(1_000_000_000)).unwrap_or_default();
    time.strftime("%F %T").to_string()
}

/// Formats milliseconds since 1970 as the time of the day in UTC: `11:38:59`.
pub fn clock_text(millis: i64) -> String {
    jiff::Timestamp::from_millisecond(millis).unwrap_or_default().strftime("%T").to_string()
}

/// Formats a number of bytes: `17 B`, `1.50 MiB`.
pub fn bytes_text(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}

/// Returns the text of a cell, or a dash if it has none.
pub fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

/// Formats thousandths as a percentage without decimals.
pub fn share_text(permille: u32) -> String {
    format!("{:.0} %", f64::from(permille) / 10.0)
}

/// Formats the time of a request or a commit: `0.35 ms`, `12 ms`, `1.5 s`.
pub fn latency_text(seconds: f64) -> String {
    match seconds * 1000.0 {
        millis @ ..1.0 => format!("{millis:.2} ms"),
        millis @ ..10.0 => format!("{millis:.1} ms"),
        millis @ ..1000.0 => format!("{millis:.0} ms"),
        _ => format!("{seconds:.1} s"),
    }
}

/// Prints a table with a heading.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> Result<()> {
    table_lines(head, rows).into_iter().try_for_each(line)
}

/// Formats a table with a heading. All columns except the last one are padded.
pub fn table_lines(head: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).chain([head[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..head.len()).map(width).collect();
    let format = |cells: Vec<&str>| {
        let mut text = String::new();
        for (cell, width) in cells.iter().zip(&widths) {
            let _ = write!(text, "{cell:<width$}  ");
        }
        text.trim_end().to_owned()
    };
    let rows = rows.iter().map(|row| row.iter().map(String::as_str).collect());
    std::iter::once(head.to_vec()).chain(rows).map(format).collect()
}
