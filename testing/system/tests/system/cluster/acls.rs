//! Random ACLs, compared with the answers of ext4 (R101).

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use loadgen::random::Random;
use pando_client::{Client, OpenOptions, XattrMode};
use pando_local_cluster::Options;
use pando_proto::acl::{Acl, DEFAULT_XATTR, Entry, Tag, XATTRS};
use pando_test_support::disk::SmallDisk;
use rustix::fs::{Access, XattrFlags};
use rustix::process::{Gid, Uid};

use crate::cluster::with_cluster;

/// Each user with its groups, the first of which is its own.
const USERS: [(u32, &[u32]); 4] = [(1, &[11]), (2, &[11, 12]), (3, &[12, 13]), (4, &[14])];

/// Runs a call on the local disk as a user, and returns the number of its error.
fn as_user(user: usize, call: impl FnOnce() -> std::io::Result<()> + Send) -> Option<i32> {
    let (uid, groups) = USERS[user];
    let uid = Uid::from_raw(uid);
    let groups: Vec<_> = groups.iter().map(|group| Gid::from_raw(*group)).collect();
    let run = || {
        rustix::thread::set_thread_groups(&groups).unwrap();
        rustix::thread::set_thread_res_gid(groups[0], groups[0], groups[0]).unwrap();
        rustix::thread::set_thread_res_uid(uid, uid, uid).unwrap();
        call().err().map(|error| error.raw_os_error().unwrap())
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

fn client_of(client: &Client, user: usize) -> Client {
    client.as_user(USERS[user].0, USERS[user].1[0], USERS[user].1.iter().copied())
}

fn errno<T>(outcome: pando_client::Result<T>) -> Option<i32> {
    outcome.err().map(|error| error.errno().0)
}

/// Returns an ACL. Some lack an entry that they need.
fn any_acl(random: &mut Random) -> Acl {
    let named = (1..=4).map(|id| (Tag::User, id, 30)).chain((11..=14).map(|id| (Tag::Group, id, 30)));
    let others = [(Tag::Owner, 0, 98), (Tag::OwningGroup, 0, 98), (Tag::Mask, 0, 90), (Tag::Other, 0, 98)];
    let mut entries = Vec::new();
    for (tag, id, percent) in named.chain(others) {
        if random.below(100) < percent {
            entries.push(Entry { tag, permissions: (random.below(8) | random.below(8)) as u32, id });
        }
    }
    entries.sort_by_key(|entry| entry.tag);
    Acl(entries)
}

/// Makes one change on both sides, and compares the outcomes. Returns the path that it concerns.
async fn change(client: &Client, top: &Path, paths: &mut Vec<String>, random: &mut Random) -> String {
    let mut path = paths[random.below(paths.len() as u64) as usize].clone();
    let owner = std::fs::metadata(top.join(&path)).unwrap().uid() as usize - 1;
    let user = if random.below(4) == 0 { random.below(4) as usize } else { owner };
    let remote = client_of(client, user);
    let mode = (random.below(0o4000) | 0o300) as u32;
    let kind = random.below(10);
    if kind < 3 {
        path = format!("{path}/{}", paths.len());
    }
    let local = top.join(&path);
    let name = XATTRS[random.below(2) as usize];
    // The kernel applies the umask of this process, unless the directory has a default ACL.
    let has_default = rustix::fs::getxattr(local.parent().unwrap(), DEFAULT_XATTR, &mut [0_u8; 0][..]).is_ok();
    let new_mode = if has_default { mode & 0o777 } else { mode & 0o700 };
    let outcomes = match kind {
        0 | 1 => [
            as_user(user, || std::fs::DirBuilder::new().mode(new_mode).create(&local)),
            errno(remote.create_dir_with_mode(&path, new_mode).await),
        ],
        2 => [
            as_user(user, || {
                std::fs::File::options().write(true).create_new(true).mode(new_mode).open(&local).map(drop)
            }),
            errno(OpenOptions::new().write(true).create_new(true).mode(new_mode).open(&remote, &path).await),
        ],
        3 => [
            as_user(user, || std::fs::set_permissions(&local, std::fs::Permissions::from_mode(mode))),
            errno(remote.set_permissions(&path, mode).await),
        ],
        4 => [
            as_user(user, || Ok(rustix::fs::removexattr(&local, name)?)),
            errno(remote.remove_xattr(&path, name).await),
        ],
        _ => {
            let value = any_acl(random).encode();
            let outcomes = [
                as_user(user, || Ok(rustix::fs::setxattr(&local, name, &value, XattrFlags::empty())?)),
                errno(remote.set_xattr(&path, name, &value, XattrMode::Set).await),
            ];
            // The order of the checks differs if the ACL is malformed, and the call is also forbidden.
            if Acl::parse(&value).is_err() { outcomes.map(|errno| errno.and(Some(0))) } else { outcomes }
        }
    };
    assert_eq!(outcomes[0], outcomes[1], "change {kind} of {path} by {user}");
    match outcomes[0] {
        None if kind < 3 => paths.push(path.clone()),
        Some(_) => return paths[0].clone(),
        None => {}
    }
    path
}

async fn compare(client: &Client, local: &Path, path: &str) {
    let expected = std::fs::metadata(local).unwrap();
    let found = client.metadata(path).await.unwrap();
    assert_eq!((found.mode(), found.gid()), (expected.mode() & 0o7777, expected.gid()), "{path}");
    for name in XATTRS {
        let mut buffer = [0_u8; 256];
        let expected = rustix::fs::getxattr(local, name, &mut buffer[..]).ok().map(|length| &buffer[..length]);
        assert_eq!(client.get_xattr(path, name).await.ok().as_deref(), expected, "{path}");
    }
    for (user, (uid, groups)) in USERS.into_iter().enumerate() {
        let can_reach = as_user(user, || std::fs::metadata(local).map(drop)).is_none();
        let shift = if uid == found.uid() { 6 } else { 3 * u32::from(groups.contains(&found.gid())) };
        for mask in 1..8 {
            let expected = as_user(user, || Ok(rustix::fs::access(local, Access::from_bits_retain(mask))?));
            assert_eq!(errno(client_of(client, user).access(path, mask).await), expected, "{path}, {uid}, {mask}");
            let passes_mode = found.as_proto().mode >> shift & mask == mask;
            assert!(!(can_reach && passes_mode) || expected.is_none(), "the narrowed mode of {path} lets {uid} in");
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r101_random_acls_give_the_answers_of_ext4() {
    let Some(disk) = SmallDisk::mount_kind("ext4", 16) else { return };
    let top = disk.path().to_owned();
    std::fs::create_dir(top.join("top")).unwrap();
    std::os::unix::fs::chown(top.join("top"), Some(1), Some(11)).unwrap();
    std::fs::set_permissions(top.join("top"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let options = Options { osds: 1, replicas: 1, ..Options::default() };
    let cluster = with_cluster(options.memory(), |cluster, client| async move {
        client.mon().unwrap().admin().set_setting("acl", "on").await.unwrap();
        client.create_dir("/top").await.unwrap();
        client.chown("/top", Some(1), Some(11)).await.unwrap();
        // The call returns when the ranks have the map.
        client.track_usage("/", true).await.unwrap();
        let mut paths = vec!["top".to_owned()];
        let mut random = Random::new(101);
        for _ in 0..600 {
            let path = change(&client, &top, &mut paths, &mut random).await;
            compare(&client, &top.join(&path), &path).await;
        }
        assert!(paths.len() > 30, "{paths:?}");
        cluster
    });
    cluster.await.shutdown().await;
}
