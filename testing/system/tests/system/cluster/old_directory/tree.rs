//! File tree of the old data directory, and its description. This file also compiles with the old version, which wrote
//! the tree with it (see `testing/system/tests/data/847f3f8/README.md`).

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_client::{Client, FileKind, Result, SetTime, XattrMode};

/// Text that differs from line to line.
fn text(name: &str, length: usize) -> Vec<u8> {
    let mut text = String::new();
    let mut line = 0;
    while text.len() < length {
        line += 1;
        let _ = writeln!(text, "{name}, line {line}");
    }
    text.truncate(length);
    text.into_bytes()
}

/// Writes the files and directories above the later subtree `/tree/project`, and the subtree's first file.
pub async fn write_tree(client: &Client) -> Result<()> {
    client.create_dir_all("/tree/project/src").await?;
    client.create_dir_all("/tree/empty").await?;
    for length in [0, 1, 300, 4096] {
        client.write(format!("/tree/inline-{length}"), text("inline", length)).await?;
    }
    client.write("/tree/in-objects", text("in objects", 700_000)).await?;
    client.write("/tree/removed", text("removed", 100_000)).await?;
    client.write("/tree/project/src/before-split", text("before", 200)).await?;
    client.hard_link("/tree/inline-300", "/tree/hard-link").await?;
    client.symlink("project/src", "/tree/symbolic-link").await?;
    client.set_xattr("/tree/inline-1", "user.color", "green", XattrMode::Create).await?;
    client.set_permissions("/tree/inline-1", 0o640).await?;
    client.chown("/tree/inline-1", Some(1000), Some(1001)).await?;
    let long_ago = SetTime::At(UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789));
    client.set_times("/tree/inline-1", long_ago, long_ago).await
}

/// Changes the tree after `/tree/project` became a subtree.
pub async fn change_after_split(client: &Client) -> Result<()> {
    client.write("/tree/project/src/after-split", text("after", 200)).await?;
    client.write("/tree/project/large", text("large", 50_000)).await?;
    client.rename("/tree/inline-0", "/tree/project/moved").await?;
    client.remove_file("/tree/removed").await
}

/// Changes the tree after a restart, before the cluster is killed.
pub async fn change_before_kill(client: &Client) -> Result<()> {
    client.append("/tree/inline-300", " and more").await?;
    client.truncate("/tree/project/large", 40_000).await?;
    client.write("/tree/project/last", text("last", 100)).await
}

/// Describes each file and directory below `/tree` in one line.
pub async fn describe(client: &Client) -> Result<String> {
    describe_tree(client, "/tree").await
}

/// Describes a directory, and each file and directory below it, in one line.
pub async fn describe_tree(client: &Client, root: &str) -> Result<String> {
    let mut lines = String::new();
    let mut waiting = VecDeque::from([root.to_owned()]);
    while let Some(path) = waiting.pop_front() {
        let found = client.symlink_metadata(&path).await?;
        let content = match found.kind() {
            FileKind::Directory => {
                let mut names = Vec::new();
                let mut listing = client.read_dir(&path).await?;
                while let Some(entry) = listing.next_entry().await? {
                    names.push(format!("{path}/{}", entry.file_name().to_string_lossy()));
                }
                names.sort();
                let count = names.len();
                waiting.extend(names);
                format!("{count} entries")
            }
            FileKind::Symlink => client.read_link(&path).await?.display().to_string(),
            _ => format!("{:016x}", fnv1a(&client.read(&path).await?)),
        };
        let mut xattrs = String::new();
        if found.kind() != FileKind::Symlink {
            for name in client.list_xattr(&path).await? {
                let value = client.get_xattr(&path, &name).await?;
                let _ = write!(xattrs, " {}={}", name.escape_ascii(), value.escape_ascii());
            }
        }
        let _ = writeln!(
            lines,
            "{path} {:?} ino={} mode={:o} owner={}:{} links={} size={} times={}/{}/{}/{} content={content}{xattrs}",
            found.kind(),
            found.ino(),
            found.mode(),
            found.uid(),
            found.gid(),
            found.nlink(),
            found.len(),
            nanos(found.accessed()),
            nanos(found.modified()),
            nanos(found.changed()),
            nanos(found.created()),
        );
    }
    Ok(lines)
}

fn nanos(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos())
}

/// The 64-bit hash FNV-1a. Its value does not depend on versions of libraries.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
