//! [`Predecessor`]: the permissions and extended attributes that a replaced file passes on to the new one (R175).

use std::path::Path;

use pando_proto::Errno;
use pando_proto::mds::Xattr;

use super::MAY_READ;
use crate::copy::{Attributes, CAPABILITY_XATTR, Target, is_acl};
use crate::error::NoneIf;
use crate::internal::uid_of;
use crate::{Client, Metadata, Result};

/// The mode of a new file until it has the permissions of its predecessor. It also masks an inherited default ACL.
pub(crate) const PRIVATE_MODE: u32 = 0o600;

/// The attributes of a regular file that is about to be replaced.
pub(crate) struct Predecessor(Attributes);

impl Predecessor {
    /// Checks that the user may become the owner of the new file, because the owner can read it.
    pub async fn check_reader(client: &Client, path: &Path, found: &Metadata) -> Result<()> {
        if [0, found.uid()].contains(&uid_of(client)) { Ok(()) } else { client.access(path, MAY_READ).await }
    }

    /// Takes the mode, the owner and the group. Without the ACL, the mode allows nobody more than that does.
    pub fn of(found: &Metadata) -> Self {
        Self(Attributes { times: None, hides_from_new_group: true, ..Attributes::of(found.as_proto(), Vec::new()) })
    }

    /// Also reads the ACL and the other extended attributes of the file at `path`. Capabilities end with a content.
    pub async fn read(client: &Client, path: &Path, found: &Metadata) -> Result<Self> {
        let mut predecessor = Self::of(found);
        let names = client.list_xattr(path).await.none_if(&[Errno::ENOENT])?.unwrap_or_default();
        for name in names.into_iter().filter(|name| name != CAPABILITY_XATTR) {
            // It was removed meanwhile, or the owner has denied itself the right to read. An ACL needs no such right.
            let value = client.get_xattr(path, &name).await.none_if(&[Errno::ENOENT, Errno::ENODATA, Errno::EACCES])?;
            predecessor.0.xattrs.extend(value.map(|value| Xattr { name, value }));
        }
        Ok(predecessor)
    }

    /// Leaves out the setuid and setgid bits.
    pub fn without_privileges(self) -> Self {
        Self(Attributes { mode: self.0.plain_mode(None, None), ..self.0 })
    }

    /// Leaves out the extended attributes other than the ACL.
    pub fn only_permissions(mut self) -> Self {
        self.0.xattrs.retain(is_acl);
        self
    }

    /// Gives the attributes to the new file `made` at `path`, as far as the user may. Its writes have to be complete,
    /// because a write removes the setuid and setgid bits.
    pub async fn pass_to(&self, client: &Client, path: &Path, made: &Metadata) -> Result<()> {
        Target::at(client, path, false)?.without_inherited_acls(made).await?.set_allowed(&self.0).await.map(drop)
    }
}
