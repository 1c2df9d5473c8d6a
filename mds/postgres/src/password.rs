//! Passwords from the places where libpq looks.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::url::in_home;

/// Returns the password for (host, port, database, user). `file` replaces `~/.pgpass`.
pub(crate) fn find(file: Option<PathBuf>, wanted: [&str; 4]) -> Option<Vec<u8>> {
    let variable = std::env::var_os("PGPASSWORD").filter(|password| !password.is_empty());
    // Devices and pipes may never end, so they count as no password file. libpq ignores them too.
    let in_file =
        || find_in(&std::fs::read(file.or_else(|| in_home(".pgpass")).filter(|it| it.is_file())?).ok()?, wanted);
    variable.map(OsString::into_encoded_bytes).or_else(in_file)
}

/// Searches the content of a password file, which may have any encoding.
fn find_in(content: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let mut lines = content.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    lines.find_map(|line| find_in_line(line, wanted))
}

/// Reads a line `host:port:database:user:password`. `*` matches anything, and a backslash escapes the next character.
fn find_in_line(line: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let mut fields = vec![Vec::new()];
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => fields.push(Vec::new()),
            b'\\' => fields.last_mut()?.extend(bytes.next()),
            other => fields.last_mut()?.push(other),
        }
    }
    let matches = fields.iter().zip(wanted).all(|(field, wanted)| field == b"*" || field == wanted.as_bytes());
    fields.into_iter().nth(wanted.len()).filter(|_| matches)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_password_file_has_wildcards_escapes_and_any_encoding() {
        let find = |content| super::find_in(content, ["db", "5432", "files", "pando"]);
        assert_eq!(find(br"db:*:files:pando:a\:b\\c").unwrap(), br"a:b\c");
        assert_eq!(find(b"# f\xfcr db\r\nother:*:*:*:x\r\n*:*:*:*:gr\xfcn\r\n").unwrap(), b"gr\xfcn");
        assert_eq!([find(b"#db:*:*:*:x"), find(b"*:*:*:*"), find(b"")], [None, None, None]);
    }
}
