//! copy_file_range(2) that shares the objects of a whole file (R109).
//!
//! The kernel asks for less than 4 GiB at a time, so a larger file is shared in parts. After EOPNOTSUPP, the kernel copies
//! the bytes itself.

use std::ops::Range;

use fuser::{Errno, FileHandle};
use pando_client::Loan;
use pando_proto::Ino;

use crate::Result;
use crate::requests::call::{Call, Rights};
use crate::requests::convert::errno;

/// A smaller file is copied faster than two leases are recalled.
const MIN_SHARED_BYTES: u64 = 1 << 20;

/// The content of which an open file has got the first parts.
#[derive(Clone, Copy, Debug)]
pub struct Borrowed {
    /// The inode of the source, and its version.
    source: (u64, u64),
    loan: Loan,
}

impl Call {
    /// Gives the open file of the request a range of the file `source`, at the same offset. Returns the number of bytes.
    pub async fn share(self, handle: FileHandle, offset: u64, source: u64, range: Range<u64>) -> Result<u32> {
        if offset != range.start || Ino(source).is_in_snapshot() {
            return Err(Errno::EOPNOTSUPP);
        }
        let (open, file) = self.file(handle).await?;
        let cache = file.cache();
        let caller = self.caller(Rights::Groups);
        let lender = cache.inode(source, caller.clone());
        let found = lender.metadata().await.map_err(errno)?.value;
        let source = (source, found.version());
        let end = range.end.min(found.len()).min(offset + u64::from(u32::MAX));
        let earlier = *open.borrowed.lock();
        let loan = match earlier.filter(|earlier| earlier.source == source && offset > 0) {
            _ if end <= offset => return Ok(0),
            Some(earlier) => earlier.loan,
            None if offset == 0 && end >= MIN_SHARED_BYTES => lender.lend().await.map_err(|_| Errno::EOPNOTSUPP)?,
            None => return Err(Errno::EOPNOTSUPP),
        };
        cache.inode(self.ino, caller).borrow(&loan, offset..end).await.map_err(|_| Errno::EOPNOTSUPP)?;
        *open.borrowed.lock() = Some(Borrowed { source, loan });
        self.mount.kernel.pages(|pages| pages.raise_size(self.ino, end));
        Ok((end - offset) as u32)
    }
}
