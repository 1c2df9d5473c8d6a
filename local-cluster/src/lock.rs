//! Lock that allows one cluster process for each data directory.

use std::fs::{File, TryLockError};
use std::io::{Read as _, Write as _};
use std::path::Path;

use pando_proto::{Error, Reason};

use crate::layout::unusable;

/// Lock file in the data directory. It contains the process id of the cluster.
pub(crate) const FILE: &str = "up.lock";
/// Largest number of bytes in a process id.
const MAX_PID_DIGITS: u64 = 20;

/// Lock that is held while the cluster runs. The kernel releases it when the process ends for any reason.
#[derive(Debug)]
pub(crate) struct Lock {
    file: File,
}

impl Lock {
    /// Locks a directory.
    ///
    /// # Errors
    /// Another process has the lock. The message names it.
    pub(crate) fn take(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let opened = File::options().create(true).truncate(false).read(true).write(true).open(&path);
        let mut file = opened.map_err(|error| unusable(&path, &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use(dir, &file)),
            Err(TryLockError::Error(error)) => return Err(unusable(&path, &error)),
        }
        let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        written.map_err(|error| unusable(&path, &error))?;
        Ok(Self { file })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A process that another thread is starting has a copy of the descriptor, which would keep the lock.
        let _ = self.file.unlock();
    }
}

fn in_use(dir: &Path, file: &File) -> Error {
    let mut text = String::new();
    let _ = file.take(MAX_PID_DIGITS).read_to_string(&mut text);
    // The file is empty while the other process is about to write it.
    let pid = text.trim().parse::<u32>().map(|pid| format!(" (pid {pid})")).unwrap_or_default();
    let text = format!(
        "{}: another `pando up` uses this directory{pid}: stop that one, or choose another directory with --data",
        dir.display()
    );
    Error::new(Reason::InUse, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = Lock::take(dir.path()).unwrap();
        let _inherited = lock.file.try_clone().unwrap();
        assert!(Lock::take(dir.path()).is_err());
        drop(lock);
        Lock::take(dir.path()).unwrap();
    }
}
