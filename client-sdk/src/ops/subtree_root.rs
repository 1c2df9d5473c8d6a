//! Directories about which the map says something, such as a quota. Each of them is the root of a subtree.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use pando_cluster_map::{ClusterMap, RankInfo};
use pando_mon_client::MonClient;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{AwaitMapRequest, SplitRequest, Target};
use pando_proto::{Epoch, Errno, Ino, Rank, Reason, SubtreeId};
use tokio::time::timeout;

use super::subtree_room::{is_passing_lack_of_room, make_room};
use crate::internal::uid_of;
use crate::path::{Base, Checked, check, check_name};
use crate::{Client, Error, ReadDirOptions, Result};

/// The pause before the owner of a directory is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest wait for one answer of a rank that is told of a map.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

fn subtree_with_root(map: &ClusterMap, root: Ino) -> Option<SubtreeId> {
    map.subtrees.iter().find(|(_, subtree)| subtree.root == root).map(|(id, _)| *id)
}

impl Client {
    /// Returns the mons, for a change that needs an administrator.
    pub(crate) fn mons_for_root(&self) -> Result<&MonClient> {
        let uid = uid_of(self);
        if uid != 0 {
            let text = format!("only root may change this, and the call acts as user {uid}: ask an administrator");
            return Err(Error::with_message(Errno::EPERM, text));
        }
        self.mon().ok_or_else(|| Error::posix(Errno::EOPNOTSUPP))
    }

    /// Waits until this client and all ranks have a map, so that it applies to each later call of any client.
    pub(crate) async fn await_map(&self, epoch: Epoch) -> Result<()> {
        let map = self.session().map.wait_for(epoch, self.deadline()).await?;
        let tell = async |address: &str| {
            let mut service = SubtreeServiceClient::new(pando_rpc::channel(&self.session().net, address)?);
            service.await_map(AwaitMapRequest { map_epoch: epoch.0 }).await.map_err(pando_proto::Error::from)
        };
        let tell_until_down = async |(rank, info): (&Rank, &RankInfo)| {
            // The next owner of the rank's subtrees begins with a newer map.
            let is_running =
                || self.map().ranks.get(rank).is_some_and(|now| now.up && now.incarnation == info.incarnation);
            while is_running() && !timeout(ANSWER_TIMEOUT, tell(&info.address)).await.is_ok_and(|told| told.is_ok()) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let telling = join_all(map.ranks.iter().map(tell_until_down));
        let late = |_| {
            Error::new(Reason::Timeout, "the change is stored, but a rank has not confirmed it: see `pando status`")
        };
        timeout(self.deadline(), telling).await.map(drop).map_err(late)
    }

    /// Makes a directory the root of a subtree, unless it is one, and returns that subtree. Symlinks are followed. In a
    /// secured cluster, the call needs an administrator.
    ///
    /// Errors: those of [`metadata`](Self::metadata); ENOTDIR; EROFS in a snapshot; the refusal of the owner.
    pub async fn split_subtree(&self, dir: impl AsRef<Path>) -> Result<SubtreeId> {
        let mons = self.mon().ok_or_else(|| Error::posix(Errno::EOPNOTSUPP))?;
        self.subtree_of_root(mons, dir.as_ref(), true).await?.ok_or_else(moved)
    }

    /// Returns the subtree whose root a directory is. With `splits`, a plain directory becomes such a root.
    pub(crate) async fn subtree_of_root(
        &self,
        mons: &MonClient,
        dir: &Path,
        splits: bool,
    ) -> Result<Option<SubtreeId>> {
        let (found, lasting) = self.stat_with_path(&check(dir)?, true).await?;
        let at = |error: Error| error.at(dir.as_os_str().as_bytes());
        found.is_dir().ok_or_else(|| at(Error::with_message(Errno::ENOTDIR, "is no directory: name its parent")))?;
        if found.is_in_snapshot() {
            let text = "is in a snapshot, which cannot be changed: name the live directory";
            return Err(at(Error::with_message(Errno::EROFS, text)));
        }
        let root = Ino(found.ino());
        let passing = [Reason::NotOwner, Reason::Unavailable, Reason::Overloaded, Reason::InUse];
        let finding = async {
            loop {
                let map = mons.get_map(Epoch(0)).await?;
                let subtree = subtree_with_root(&map, root);
                if subtree.is_some() || !splits {
                    return Ok(subtree);
                }
                let attempt = match make_room(&self.session().net, mons, &map).await {
                    Ok(true) => continue,
                    Ok(false) => self.split_off(Base { ino: root.0, subtree: lasting.start() }, dir).await,
                    Err(error) => Err(error.into()),
                };
                match attempt {
                    // The map decides, because another directory may have taken the path.
                    Ok(()) => continue,
                    // `InUse` means that the subtree is being split for another call.
                    Err(error) if passing.contains(&error.reason()) => {}
                    // Another call may have been faster.
                    Err(error) => {
                        let map = mons.get_map(Epoch(0)).await?;
                        if !is_passing_lack_of_room(&error, &map) {
                            return subtree_with_root(&map, root).map(Some).ok_or(error);
                        }
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let outcome = timeout(self.deadline(), finding).await;
        outcome.unwrap_or_else(|_| Err(Error::timeout(self.deadline(), false, None))).map_err(at)
    }

    /// Asks the owner of a directory to split it off. The request has a path from the root of the subtree, by which ranks
    /// of all releases find the subtree.
    async fn split_off(&self, dir: Base, path: &Path) -> Result<()> {
        let at = self.locate(self.path_of_directory(dir, path.as_os_str().as_bytes()).await?).await?;
        let above = self.map().subtrees.get(&at.subtree).map(|subtree| subtree.root);
        let Some(above) = above.filter(|_| at.ino.0 == dir.ino) else {
            return Err(Error::new(Reason::NotOwner, "the directory changes its place"));
        };
        let target = Target { base: above.0, path: at.path.into_os_string().into_vec().into() };
        let mut owner = SubtreeServiceClient::new(pando_rpc::channel(&self.session().net, &at.address)?);
        owner.split(SplitRequest { target: Some(target) }).await.map_err(pando_proto::Error::from)?;
        Ok(())
    }

    /// Returns the present path of a subtree's root. After a rename above it, this lists the directories on the way.
    ///
    /// Errors: EACCES; ESTALE if the directory is renamed or removed meanwhile.
    pub async fn path_of_subtree(&self, subtree: SubtreeId) -> Result<PathBuf> {
        let map = self.map();
        let ino = map.subtrees.get(&subtree).ok_or_else(moved)?.root.0;
        self.path_of_directory(Base { ino, subtree }, &map.path_of(subtree)).await
    }

    /// Returns the path of a directory, without symlinks. Each right name in `hint` saves a listing.
    async fn path_of_directory(&self, Base { mut ino, subtree }: Base, hint: &[u8]) -> Result<PathBuf> {
        let by_number = |ino: u64| Checked::default().relative_to(Base { ino, subtree });
        let mut guesses = hint.rsplit(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let mut names = Vec::new();
        while ino != Ino::ROOT.0 {
            let parent = self.stat(&by_number(ino), false).await?.as_proto().parent;
            let guess = guesses.next().filter(|name| check_name(name).is_ok());
            let name = match guess {
                Some(name) if self.stat(&by_number(parent).join(name), false).await.is_ok_and(|it| it.ino() == ino) => {
                    name.to_vec()
                }
                _ => {
                    let mut listing = self.list(by_number(parent), ReadDirOptions::default()).await?;
                    loop {
                        let entry = listing.next_entry().await?.ok_or_else(moved)?;
                        if entry.ino() == ino {
                            break entry.name().to_vec();
                        }
                    }
                }
            };
            names.push(OsString::from_vec(name));
            ino = parent;
        }
        Ok(names.into_iter().chain(["/".into()]).rev().collect())
    }
}

fn moved() -> Error {
    Error::with_message(Errno::ESTALE, "a directory was renamed or removed just now: try again")
}
