//! Rules for file names, and their form as text.

use std::fmt::Write as _;

/// Longest name of a directory entry, in bytes (NAME_MAX).
pub const MAX_NAME_BYTES: usize = 255;

/// The start of the name of each user's directory for S3 uploads (R150).
pub const UPLOADS_PREFIX: &str = ".pando-s3";

/// The starts of the names of each user's private directories for the clones of jobs, and for their prefetch files (R161).
pub const JOBS_PREFIX: &str = ".pando-jobs-";
/// See [`JOBS_PREFIX`].
pub const PREFETCH_PREFIX: &str = ".pando-prefetch-";

/// True for the name of a directory in which S3 gateways keep the parts of uploads.
pub fn holds_uploads(name: &[u8]) -> bool {
    let uid = name.strip_prefix(UPLOADS_PREFIX.as_bytes()).and_then(|rest| rest.strip_prefix(b"-"));
    uid.is_some_and(|uid| !uid.is_empty() && uid.iter().all(u8::is_ascii_digit))
}

/// True for a valid name of a directory entry: 1 to [`MAX_NAME_BYTES`] bytes without `/` and NUL, and neither `.` nor
/// `..` (POSIX, "filename").
pub fn is_file_name(name: &[u8]) -> bool {
    let fits = !name.is_empty() && name.len() <= MAX_NAME_BYTES;
    fits && !name.contains(&b'/') && !name.contains(&0) && name != b"." && name != b".."
}

/// Escapes control characters and bytes that are not UTF-8, so that a terminal or a page can show a name.
pub fn shown(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            // These characters break the line, or reverse the text that follows the name.
            let changes_layout = matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if c.is_control() || changes_layout { text.extend(c.escape_default()) } else { text.push(c) }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// Escapes the characters in a text that would control a terminal, in the notation of JSON. Line ends and tabs stay.
pub fn without_escapes(text: &str) -> std::borrow::Cow<'_, str> {
    let controls = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    if !text.contains(controls) {
        return text.into();
    }
    let escape = |c: char| if controls(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    text.chars().map(escape).collect::<String>().into()
}

/// Escapes a path as [`shown`] does. A path of more than `max_bytes` loses its beginning.
pub fn shown_end(path: &[u8], max_bytes: usize) -> String {
    if path.len() <= max_bytes {
        return shown(path);
    }
    let end = &path[path.len() - max_bytes..];
    // The cut may lie within a character, which has up to three continuation bytes.
    let rest_of_character = end.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
    format!("…{}", shown(&end[rest_of_character..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shown_name_cannot_change_the_text_around_it() {
        assert_eq!(shown("a\x1b[2J\u{9b}\u{202e}ü".as_bytes()), r"a\u{1b}[2J\u{9b}\u{202e}ü");
        assert_eq!(shown_end("/aü/b\n".as_bytes(), 4), r"…/b\n");
        assert_eq!(without_escapes("a\x1b[2J\u{9b}\r\tü\n"), "a\\u001b[2J\\u009b\\u000d\tü\n");
        assert_eq!(shown_end(b"/\xff", 2), r"/\xff");
    }

    #[test]
    fn only_valid_file_names_are_accepted() {
        let longest = vec![b'x'; MAX_NAME_BYTES];
        for name in [&b"a"[..], b"...", b".a", b"a b", b"\n", b"\xff\xfe", &longest] {
            assert!(is_file_name(name), "{}", name.escape_ascii());
        }
        let too_long = vec![b'x'; MAX_NAME_BYTES + 1];
        for name in [&b""[..], b".", b"..", b"/", b"a/b", b"a\0", &too_long] {
            assert!(!is_file_name(name), "{}", name.escape_ascii());
        }
    }
}
