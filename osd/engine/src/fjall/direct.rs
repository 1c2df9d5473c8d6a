//! Reads and writes that pass the page cache, where the file system allows that.

use std::fs::File;
use std::io;

use pando_rpc::buffer::ALIGNMENT;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// Asks for direct I/O on a descriptor. A file system that has none uses the page cache.
pub(super) fn request(file: File) -> File {
    let _ = fcntl_getfl(&file).and_then(|flags| fcntl_setfl(&file, flags | OFlags::DIRECT));
    file
}

/// Reads or writes aligned bytes. A file system with larger blocks may accept `O_DIRECT`, and then refuse each call.
pub(super) fn transfer(file: &File, mut call: impl FnMut(&File) -> io::Result<()>) -> io::Result<()> {
    match call(file) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            fcntl_setfl(file, fcntl_getfl(file)? - OFlags::DIRECT)?;
            call(file)
        }
        outcome => outcome,
    }
}

/// Returns an aligned part of `buffer` with this length.
pub(super) fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + ALIGNMENT {
        buffer.resize(length + ALIGNMENT, 0);
    }
    let skipped = buffer.as_ptr().align_offset(ALIGNMENT);
    &mut buffer[skipped..skipped + length]
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn r181_a_refused_direct_call_goes_through_the_page_cache() {
        let file = request(tempfile::tempfile().unwrap());
        // No disk takes three bytes directly.
        transfer(&file, |file| file.write_all_at(b"abc", 1)).unwrap();
        let mut bytes = [9; 4];
        transfer(&file, |file| file.read_exact_at(&mut bytes, 0)).unwrap();
        assert_eq!(&bytes, b"\0abc");
    }
}
