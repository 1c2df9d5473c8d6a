//! Support for `tar --listed-incremental` of GNU under `pando backup`.
//!
//! tar writes the time of its start into its index, and its next run saves the files that have changed since. But it reads
//! a snapshot, which is older. So the command sets the time in the index back to that of the snapshot.
//!
//! tar may run in a script, with options from anywhere. It keeps the index open while it reads, so `/proc` shows the file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_fuse::Mount;
use pando_rpc::procfs;
use parking_lot::Mutex;

use crate::failure::{Failure, Result};
use crate::output::text_of;

/// The variable with the default options.
pub const VARIABLE: &str = "TAR_OPTIONS";
/// Requests of one tar at which the command looks at its open files. tar opens the index before it walks a directory.
const MAX_LOOKS: u32 = 1000;
/// The bits in the mode of a link in `/proc/PID/fd` whose file is open for reads and writes, as an index is.
const READ_WRITE_BITS: u32 = 0o600;
/// The first line and the time of an index fit into so many bytes.
const MAX_HEADER_BYTES: u64 = 256;

/// Returns the default options. Each mount may get another device number, and `tar -g` would then save all files again.
pub fn options() -> OsString {
    let mut options = OsString::from("--no-check-device ");
    options.push(std::env::var_os(VARIABLE).unwrap_or_default());
    options
}

/// The files that may be the index of a tar which has read the mount.
#[derive(Default)]
pub struct Indexes {
    /// The tar that has read last, and the number of looks at its open files.
    looks: Mutex<(u32, u32)>,
    /// The files with their paths, by device and inode number. An open file stays the same if a script renames it.
    files: Mutex<BTreeMap<(u64, u64), Index>>,
}

struct Index {
    path: PathBuf,
    file: File,
}

impl Indexes {
    /// Begins to look at the readers of a mount.
    pub fn watch(mount: &Mount) -> Arc<Self> {
        let indexes = Arc::new(Self::default());
        let shared = Arc::clone(&indexes);
        mount.observe_readers(Box::new(move |pid| Box::pin(Arc::clone(&shared).observe(pid))));
        indexes
    }

    async fn observe(self: Arc<Self>, pid: u32) {
        let is_known = *self.looks.lock() == (pid, MAX_LOOKS);
        // Some systems call the program `gtar`.
        if is_known || !procfs::read(pid, "comm").is_ok_and(|name| name.ends_with("tar\n")) {
            return;
        }
        // An open file may be on the mount, which this thread has to serve.
        let _ = tokio::task::spawn_blocking(move || self.look_at(pid)).await;
    }

    fn look_at(&self, pid: u32) {
        for entry in fs::read_dir(procfs::path(pid, "fd")).into_iter().flatten().flatten() {
            let is_read_and_written =
                entry.metadata().is_ok_and(|link| link.mode() & READ_WRITE_BITS == READ_WRITE_BITS);
            let link = entry.path();
            if is_read_and_written
                && let Ok(found) = fs::metadata(&link)
                && found.is_file()
                // tar has opened its index itself. A file that this user cannot open was inherited.
                && let Ok(index) = Index::open(&link)
            {
                self.files.lock().entry((found.dev(), found.ino())).or_insert(index);
            }
        }
        let mut looks = self.looks.lock();
        let count = if looks.0 == pid { looks.1 + 1 } else { 1 };
        *looks = (pid, count.min(MAX_LOOKS));
    }

    /// Lowers the time in each index to the moment of the snapshot.
    pub fn set_back_to(&self, moment: SystemTime) -> Result<()> {
        let moment = moment.duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut outcome = Ok(());
        for Index { path, file } in std::mem::take(&mut *self.files.lock()).into_values() {
            if let Err(error) = lower_time(&file, moment) {
                let cure = "remove it, or the next run of tar may miss changes";
                outcome =
                    Err(Failure::Local(format!("cannot correct the time in {}: {error}: {cure}", text_of(&path))));
            }
        }
        outcome
    }
}

impl Index {
    fn open(link: &Path) -> io::Result<Self> {
        let path = fs::read_link(link).unwrap_or_else(|_| link.to_owned());
        Ok(Self { path, file: File::options().read(true).write(true).open(link)? })
    }
}

/// Returns the first line of an index, its time, and the bytes of both. See "Format of the Incremental Snapshot Files" in
/// the manual of tar: the line `GNU tar-VERSION-2`, then seconds and nanoseconds, each with a NUL after it.
fn read_header(file: &File) -> io::Result<Option<(Vec<u8>, Duration, usize)>> {
    let mut reader = BufReader::new(file.take(MAX_HEADER_BYTES));
    let mut fields = [Vec::new(), Vec::new(), Vec::new()];
    let mut length = 0;
    for (field, end) in fields.iter_mut().zip([b'\n', 0, 0]) {
        length += reader.read_until(end, field)?;
    }
    let [line, seconds, nanos] = fields;
    if !line.starts_with(b"GNU tar-") || !line.ends_with(b"-2\n") {
        return Ok(None);
    }
    let number = |field: &[u8]| str::from_utf8(field.strip_suffix(b"\0")?).ok()?.parse::<u64>().ok();
    let Some((seconds, nanos)) = number(&seconds).zip(number(&nanos)) else { return Ok(None) };
    Ok(Some((line, Duration::from_secs(seconds).saturating_add(Duration::from_nanos(nanos)), length)))
}

/// Lowers the time in a file that was just opened, if it is an index. An earlier time only makes tar save more.
pub fn lower_time(mut file: &File, moment: Duration) -> io::Result<()> {
    let Some((mut header, time, length)) = read_header(file)? else { return Ok(()) };
    if time <= moment {
        return Ok(());
    }
    header.extend(format!("{}\0", moment.as_secs()).bytes());
    // Leading zeros keep the length, so the rest has to move only if the new number is longer.
    let width = length.saturating_sub(header.len() + 1);
    header.extend(format!("{:0width$}\0", moment.subsec_nanos()).bytes());
    if header.len() > length {
        file.seek(SeekFrom::Start(length as u64))?;
        file.read_to_end(&mut header)?;
    }
    file.write_all_at(&header, 0)?;
    file.sync_data()
}
