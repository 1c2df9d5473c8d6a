//! The requests that give a copy in the cluster its attributes.

use std::path::Path;

use bytes::Bytes;
use pando_proto::mds::{JobIdentity, SetAttrRequest, Xattr};
use pando_proto::{Errno, acl};

use super::attributes::{Attempt, Attributes, CAPABILITY_XATTR, is_acl};
use super::create::NewCopy;
use crate::client::{call, request};
use crate::error::NoneIf;
use crate::path::{Base, Checked, check};
use crate::{Client, Dir, Metadata, Result, XattrMode};

/// The state of an earlier copy that gets new attributes.
#[derive(Clone, Copy, Debug)]
pub struct Present<'a> {
    /// Its extended attributes.
    pub xattrs: &'a [Xattr],
    /// Its owner, group, mode and ACL are the wanted ones.
    pub has_permissions: bool,
}

/// A copy in the cluster.
#[derive(Debug)]
pub struct Target<'a> {
    pub(super) client: &'a Client,
    pub(super) path: Checked,
    /// The copy is what a symlink at the path leads to.
    follow: bool,
}

impl<'a> Target<'a> {
    pub(crate) fn new(client: &'a Client, path: &Checked) -> Self {
        Self { client, path: path.clone(), follow: false }
    }

    /// Takes the inode at a place.
    pub fn of(place: &'a Dir) -> Self {
        Self::new(place.client(), place.checked())
    }

    /// Takes the inode at a path.
    ///
    /// Errors: the path is invalid.
    pub fn at(client: &'a Client, path: &Path, follow: bool) -> Result<Self> {
        Ok(Self { client, path: check(path)?, follow })
    }

    /// Returns the inode with this number that was just created here. Somebody may give the name to another one.
    pub(super) fn inode(&self, ino: u64) -> Self {
        Self::new(self.client, &self.path.relative_to(Base { ino, subtree: self.path.start() }))
    }

    /// Returns the inode `made`, which was just created here, without the ACLs that it has inherited. A new mode would put
    /// their entries in force.
    pub(crate) async fn without_inherited_acls(&self, made: &Metadata) -> Result<Self> {
        let inode = self.inode(made.ino());
        if made.has_acl() {
            inode.remove_acls().await?;
        }
        Ok(inode)
    }

    async fn remove_acls(&self) -> Result<()> {
        for name in acl::XATTRS {
            self.client.remove_xattr_at(&self.path, self.follow, name).await?;
        }
        Ok(())
    }

    /// Returns true if the user of the requests passes all checks.
    pub(super) fn is_of_root(&self) -> bool {
        self.client.caller().is_none_or(|caller| caller.uid == 0 || caller.is_privileged)
    }

    /// Leaves out the extended attributes that the cluster refuses to this user.
    pub(super) fn allowed_of(&self, wanted: &Attributes) -> Attributes {
        let mut allowed = if self.client.map().allows_acls() { wanted.clone() } else { wanted.without_acls() };
        if !self.is_of_root() {
            allowed.xattrs.retain(|it| !it.name.starts_with(b"security.") && !it.name.starts_with(b"trusted."));
        }
        allowed
    }

    /// Gives a new copy as many of the attributes as the user may set. Returns true if it has the owner of the original.
    ///
    /// Errors: those of the requests.
    pub async fn set_allowed(&self, wanted: &Attributes) -> Result<bool> {
        let wanted = self.allowed_of(wanted);
        // These need the permission to write, which the copy may lose with its mode.
        let is_early = |xattr: &&Xattr| !is_acl(xattr) && xattr.name != CAPABILITY_XATTR;
        for xattr in wanted.xattrs.iter().filter(is_early) {
            self.set_xattr_if_allowed(xattr).await?;
        }
        let [mut attempt, fallbacks @ ..] = wanted.attempts();
        let mut copy = self.set_inode(&attempt, &wanted, None).await;
        for fallback in fallbacks {
            if copy.as_ref().is_err_and(|error| error.errno() == Errno::EPERM) {
                attempt = fallback;
                copy = self.set_inode(&attempt, &wanted, None).await;
            }
        }
        if copy?.has_acl() {
            self.remove_acls().await?;
        }
        for xattr in attempt.xattrs.iter().filter(|xattr| !is_early(xattr)) {
            self.set_xattr_if_allowed(xattr).await?;
        }
        Ok(attempt.uid.is_some())
    }

    /// Gives a copy all attributes, as far as they differ from the present ones. A new copy has none.
    ///
    /// Errors: those of the requests, also for what the user may not set.
    pub async fn set_exactly(&self, wanted: &Attributes, present: Option<Present<'_>>) -> Result<()> {
        let old = present.map_or(&[][..], |present| present.xattrs);
        let sets_permissions = present.is_none_or(|present| !present.has_permissions);
        let [exact, ..] = wanted.attempts();

        // 1. The mode allows nobody more than the ACL that follows.
        let only_times = Attempt::default();
        let copy = self.set_inode(if sets_permissions { &exact } else { &only_times }, wanted, None).await?;

        // 2. The old values go first, because all values of an inode share a limit.
        let is_removed = |xattr: &Xattr| sets_permissions && xattr.name == CAPABILITY_XATTR && !copy.is_dir();
        for xattr in old.iter().filter(|xattr| !exact.xattrs.contains(xattr) && !is_removed(xattr)) {
            self.client.remove_xattr_at(&self.path, self.follow, &xattr.name).await?;
        }
        let is_altered = |xattr: &Xattr| is_removed(xattr) || sets_permissions && xattr.name == acl::ACCESS_XATTR;
        for xattr in exact.xattrs.iter().filter(|xattr| !old.contains(xattr) || is_altered(xattr)) {
            self.set_xattr(xattr).await?;
        }
        Ok(())
    }

    /// Gives an inode all attributes of an exact copy, and removes the `stale` extended attributes if it has them.
    ///
    /// Errors: those of the requests, also for what the user may not set.
    pub async fn overwrite(&self, copy: &NewCopy, stale: &[Bytes]) -> Result<()> {
        let exact = copy.exact_attempt();
        // A change of the owner removes capabilities, so it comes first. Any change ends the ctime of a job (R158).
        self.set_inode(&exact, &copy.attributes, copy.job_identity).await?;
        for name in stale {
            self.client.remove_xattr_at(&self.path, self.follow, name).await.none_if(&[Errno::ENODATA])?;
        }
        for xattr in &exact.xattrs {
            self.set_xattr(xattr).await?;
        }
        if copy.job_identity.is_some() && !(stale.is_empty() && exact.xattrs.is_empty()) {
            self.set_inode(&Attempt::default(), &copy.attributes, copy.job_identity).await?;
        }
        Ok(())
    }

    async fn set_inode(
        &self,
        attempt: &Attempt,
        wanted: &Attributes,
        identity: Option<JobIdentity>,
    ) -> Result<Metadata> {
        let Attempt { uid, gid, mode, .. } = *attempt;
        let [atime, mtime] = wanted.times.map_or([None; 2], |times| times.map(Some));
        let job_identity = identity.map(Box::new);
        let changes = SetAttrRequest { uid, gid, mode, atime, mtime, job_identity, ..SetAttrRequest::default() };
        let request = request!(self.client, self.path, SetAttrRequest { follow: self.follow, ..changes });
        Metadata::from_proto(call!(self.client, &self.path, SetAttr, request)?.attr)
    }

    pub(super) async fn set_xattr(&self, xattr: &Xattr) -> Result<()> {
        self.client.set_xattr_at(&self.path, self.follow, &xattr.name, &xattr.value, XattrMode::Set).await
    }

    /// Sets an attribute, unless only the owner may do that.
    async fn set_xattr_if_allowed(&self, xattr: &Xattr) -> Result<()> {
        self.set_xattr(xattr).await.none_if(&[Errno::EPERM]).map(drop)
    }
}
