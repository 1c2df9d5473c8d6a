//! The creation of a copy with its attributes.
//!
//! One put does both, so no name shows a copy without its attributes. Ranks of 0.6 need several requests: the copy is
//! created with a private mode, and gets its attributes afterwards. So does a directory, because it needs its entries
//! first. After a crash in between, [`is_unfinished`] recognizes that mode.

use bytes::Bytes;
use pando_cluster_map::Feature;
use pando_proto::mds::put_file_request::Content as PutContent;
use pando_proto::mds::{
    Attr, Condition, CopyAttributes, Digest, FileKind, JobIdentity, MknodRequest, PutFileRequest, SpecialFile,
    SymlinkRequest, Xattr,
};
use pando_proto::{Errno, MAX_PUT_XATTRS, Reason};

use super::attributes::{Attempt, Attributes, SYMLINK_MODE};
use super::data::{Pieces, copy_file_data};
use super::target::Target;
use crate::client::{call, request};
use crate::file::OpenFile;
use crate::internal::uid_of;
use crate::path::Checked;
use crate::{File, Metadata, OpenOptions, Result};

/// The mark of an unfinished copy. The sticky bit is of no use on a private inode.
const UNFINISHED_BIT: u32 = 0o1000;
/// So often a large file follows a directory that moves to another subtree.
const MAX_MOVES: usize = 8;

/// Returns true if an inode has the mode of a copy that still lacks its attributes.
pub fn is_unfinished(attr: &Attr) -> bool {
    attr.mode_with_acl.unwrap_or(attr.mode) & (UNFINISHED_BIT | 0o077) == UNFINISHED_BIT
}

fn unfinished_mode(place: &Target<'_>, kind: FileKind) -> u32 {
    match kind {
        // Root needs no permissions, and a mirror recognizes only this mode.
        _ if uid_of(place.client) == 0 => UNFINISHED_BIT,
        FileKind::Directory => UNFINISHED_BIT | 0o700,
        _ => UNFINISHED_BIT | 0o600,
    }
}

/// The content of a copy.
#[derive(Debug)]
pub enum Content {
    /// The data of a small file, or the target of a symlink. Other kinds have no bytes.
    Bytes(Bytes),
    /// A file from [`begin_file`] whose writes have ended.
    File(File),
}

/// The attributes that a copy has to get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fidelity {
    /// Those that the user may set.
    #[default]
    AsAllowed,
    /// All of them, or the call fails.
    Exact,
    /// All but the owner and the group, which are those of a new inode.
    ExactWithoutOwner,
}

/// A copy that does not exist yet.
#[derive(Clone, Debug, Default)]
pub struct NewCopy {
    /// The attributes of the original.
    pub attributes: Attributes,
    /// The ones among them that the copy has to get.
    pub fidelity: Fidelity,
    /// The digest of a file or a directory (R148).
    pub digest: Option<Digest>,
    /// The number and the ctime that a job has shown (R158).
    pub job_identity: Option<JobIdentity>,
}

/// The result of [`create`].
#[derive(Clone, Copy, Debug)]
pub struct Created {
    /// The number of the new inode.
    pub ino: u64,
    /// The copy has the owner and the group of its original.
    pub has_owner: bool,
}

impl NewCopy {
    /// Returns the one way to give an exact copy its attributes.
    pub(super) fn exact_attempt(&self) -> Attempt {
        let [exact, ..] = self.attributes.attempts();
        if self.fidelity == Fidelity::ExactWithoutOwner { Attempt { uid: None, gid: None, ..exact } } else { exact }
    }

    /// Returns the sets of attributes for a put. The rank takes the first that the user may set.
    fn choices(&self, place: &Target<'_>) -> Vec<CopyAttributes> {
        let attempts = match self.fidelity {
            Fidelity::AsAllowed if place.is_of_root() => place.allowed_of(&self.attributes).attempts()[..1].to_vec(),
            Fidelity::AsAllowed => place.allowed_of(&self.attributes).attempts().into(),
            Fidelity::Exact | Fidelity::ExactWithoutOwner => vec![self.exact_attempt()],
        };
        let [atime, mtime] = self.attributes.times.map_or([None; 2], |times| times.map(Some));
        let choice = |Attempt { uid, gid, mode, xattrs }| {
            let mode = Option::unwrap_or(mode, SYMLINK_MODE);
            CopyAttributes { uid, gid, mode, atime, mtime, xattrs, job_identity: self.job_identity }
        };
        attempts.into_iter().map(choice).collect()
    }
}

/// Creates a file without a name for the data of a large copy at `place`. Nothing is left of it after a crash (R98).
///
/// Errors: those of an open.
pub async fn begin_file(place: &Target<'_>, stored_bytes: u64) -> Result<File> {
    let (dir, _) = place.path.split()?;
    // Errors name the copy instead of its directory.
    let dir = Checked::default().join(place.path.original()).replaced_by(dir.target(), dir.start());
    let mut options = OpenOptions::new();
    options.read(true).write(true).unnamed(true).mode(unfinished_mode(place, FileKind::File)).size_hint(stored_bytes);
    Ok(File::new(OpenFile::open(place.client, &dir, &options).await?, false))
}

/// Creates a private directory without inherited ACLs. The caller gives it its attributes when it has its entries.
/// With `inline_limit`, that attribute already applies to these entries.
///
/// Errors: as [`create`].
pub async fn create_dir(place: &Target<'_>, digest: Option<Digest>, inline_limit: Option<Xattr>) -> Result<u64> {
    let kind = FileKind::Directory;
    let xattrs = Vec::from_iter(inline_limit);
    let attributes = Attributes { kind, mode: unfinished_mode(place, kind), xattrs, ..Attributes::default() };
    let copy = NewCopy { attributes, fidelity: Fidelity::ExactWithoutOwner, digest, job_identity: None };
    Ok(send(place, PutContent::Directory(true), &copy).await?.ino)
}

/// Creates a copy under a free name. No name ever shows a part of its content.
///
/// Errors: EEXIST; EPERM if the user may not make an exact copy; those of the requests.
pub async fn create(place: &Target<'_>, content: Content, copy: &NewCopy) -> Result<Created> {
    let bytes = match content {
        Content::Bytes(bytes) => bytes,
        Content::File(file) => return Box::pin(name_file(place, file, copy)).await,
    };
    let Attributes { kind, device, .. } = copy.attributes;
    let content = match kind {
        FileKind::File => PutContent::Data(bytes.clone()),
        FileKind::Symlink => PutContent::LinkTarget(bytes.clone()),
        _ => PutContent::Special(SpecialFile { kind: kind.into(), device }),
    };
    match send(place, content, copy).await {
        Err(error) if error.reason() == Reason::TooLargeForInline => {}
        outcome => return outcome,
    }
    Box::pin(async {
        let file = begin_file(place, bytes.len() as u64).await?;
        file.write_bytes_at(0, bytes).await?;
        name_file(place, file, copy).await
    })
    .await
}

async fn name_file(place: &Target<'_>, mut file: File, copy: &NewCopy) -> Result<Created> {
    let mut moves = 0;
    loop {
        match send(place, PutContent::Unnamed(file.ino()), copy).await {
            // The directory has moved to another subtree since the file was begun.
            Err(error) if error.errno() == Errno::EXDEV && moves < MAX_MOVES => moves += 1,
            Err(error) => return Err(error),
            Ok(created) => return file.close().await.map(|()| created),
        }
        let next = begin_file(place, file.metadata().await?.stored_len()).await?;
        copy_file_data(&file, &next, Pieces::default()).await?;
        file = next;
    }
}

async fn send(place: &Target<'_>, content: PutContent, copy: &NewCopy) -> Result<Created> {
    let wanted = &copy.attributes;
    if !place.client.map().supports(Feature::WholeCopies) || wanted.xattrs.len() > MAX_PUT_XATTRS {
        return Box::pin(create_in_steps(place, content, copy)).await;
    }
    let request = PutFileRequest { digest: copy.digest, copy: copy.choices(place), ..PutFileRequest::default() };
    let made = put(place, content, request).await?;
    Ok(Created { ino: made.ino(), has_owner: (made.uid(), made.gid()) == (wanted.uid, wanted.gid) })
}

async fn put(place: &Target<'_>, content: PutContent, rest: PutFileRequest) -> Result<Metadata> {
    let request = request!(place.client, place.path, PutFileRequest { content: Some(content), ..rest });
    Metadata::from_proto(call!(place.client, &place.path, PutFile, Box::new(request))?.attr)
}

/// Creates a copy at a rank of 0.6, or with more extended attributes than a put takes.
async fn create_in_steps(place: &Target<'_>, content: PutContent, copy: &NewCopy) -> Result<Created> {
    let wanted = &copy.attributes;
    let made = create_unfinished(place, content, unfinished_mode(place, wanted.kind), copy.digest).await?;
    let inode = place.without_inherited_acls(&made).await?;
    let mut has_owner = copy.fidelity == Fidelity::Exact;
    match copy.fidelity {
        // The directory has its mode already. A second change of it would drop an inherited setgid bit.
        _ if made.is_dir() => {
            for xattr in &wanted.xattrs {
                inode.set_xattr(xattr).await?;
            }
        }
        Fidelity::AsAllowed => has_owner = inode.set_allowed(wanted).await?,
        Fidelity::Exact | Fidelity::ExactWithoutOwner => inode.overwrite(copy, &[]).await?,
    }
    Ok(Created { ino: made.ino(), has_owner })
}

async fn create_unfinished(
    place: &Target<'_>,
    content: PutContent,
    mode: u32,
    digest: Option<Digest>,
) -> Result<Metadata> {
    let Target { client, path, .. } = place;
    // A plain put gives each file a digest, so it serves only the copies that need one.
    match (content, digest) {
        (PutContent::LinkTarget(link_target), _) => Metadata::from_proto(
            call!(client, path, Symlink, request!(client, path, SymlinkRequest { link_target }))?.attr,
        ),
        (PutContent::Special(SpecialFile { kind, device }), _) => {
            let request = request!(client, path, MknodRequest { kind, mode, device, umask: 0 });
            Metadata::from_proto(call!(client, path, Mknod, request)?.attr)
        }
        (PutContent::Data(data), None) => client.write_inline(path, &data, mode, true).await,
        (PutContent::Directory(_), None) => client.mkdir(path, mode).await,
        (PutContent::Unnamed(ino), None) => {
            client.link_by_ino(ino, path).await?;
            client.stat(&place.inode(ino).path, false).await
        }
        (content, digest) => {
            let request = PutFileRequest { mode, digest, condition: Some(Condition::ABSENT), ..Default::default() };
            put(place, content, request).await
        }
    }
}
