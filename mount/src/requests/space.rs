//! statfs(2): the space of the cluster, or of the quota in force.

use fuser::INodeNo;
use pando_client::QuotaUsage;

use crate::Result;
use crate::requests::call::Call;
use crate::requests::convert::errno;

/// The number of inodes has no limit without a quota. The mount shows one inode for so many bytes.
const INODE_BYTES: u64 = 1024;

/// The answer to statfs(2).
pub struct Space {
    /// The total and the free bytes.
    pub bytes: [u64; 2],
    /// The total and the free inodes.
    pub inodes: [u64; 2],
    pub max_name_bytes: u32,
}

/// Returns the total and the free part under quotas, each of which has a limit and a usage, the nearest one first.
///
/// The used part is that of the nearest quota. The free part is the least one of all quotas and of the cluster.
fn limited(cluster: [u64; 2], quotas: impl Iterator<Item = (Option<u64>, u64)>) -> [u64; 2] {
    let limits: Vec<(u64, u64)> = quotas.filter_map(|(limit, used)| Some((limit?, used))).collect();
    let Some((limit, used)) = limits.first() else { return cluster };
    let free = limits.iter().map(|(limit, used)| limit.saturating_sub(*used)).fold(cluster[1], u64::min);
    [used.saturating_add(free).min(*limit), free]
}

impl Call {
    pub async fn statfs(self) -> Result<Space> {
        let cache = self.mount.connection.cache().await;
        // With an absolute path, umount(8) calls no helper, and this request is the only one that it waits for (R41).
        if self.mount.kernel.to_kernel(self.ino) == INodeNo::ROOT {
            cache.flush().await;
        }
        let inode = cache.inode(self.ino, self.reader(&cache));
        let (cluster, quotas) = tokio::join!(cache.client().statfs(), async {
            if self.mount.snapshots.contains(self.ino) { Ok(Vec::new()) } else { inode.quotas().await }
        });
        let cluster = cluster.map_err(errno)?;
        // A file without a name has no quota, and the call has to succeed for it too.
        let mut quotas = quotas.unwrap_or_default();
        if self.mount.options.counts_shared
            && let Some(QuotaUsage { usage, .. }) = quotas.first_mut()
        {
            usage.bytes = usage.bytes.saturating_add(usage.shared_bytes);
            usage.files = usage.files.saturating_add(usage.unfilled_inodes);
        }
        let bytes = [cluster.total_bytes, cluster.free_bytes];
        // The number of inodes in the cluster is only an estimate. A quota has counted its own, also without a limit.
        let [all_inodes, free_inodes] = bytes.map(|bytes| bytes / INODE_BYTES);
        let all_inodes = quotas.first().map_or(all_inodes, |quota| quota.usage.inodes().saturating_add(free_inodes));
        let inode_quotas = quotas.iter().map(|quota| (quota.max_files, quota.usage.inodes()));
        Ok(Space {
            bytes: limited(bytes, quotas.iter().map(|quota| (quota.max_bytes, quota.usage.bytes))),
            inodes: limited([all_inodes, free_inodes], inode_quotas),
            max_name_bytes: cluster.max_name_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_quota_is_shown_with_the_least_room() {
        let shown = |quotas: &[(Option<u64>, u64)]| limited([1000, 500], quotas.iter().copied());
        assert_eq!(shown(&[(None, 7)]), [1000, 500]);
        assert_eq!(shown(&[(Some(100), 30)]), [100, 70]);
        assert_eq!(shown(&[(Some(100), 130)]), [100, 0]);
        assert_eq!(shown(&[(Some(100), 30), (Some(200), 190)]), [40, 10]);
        assert_eq!(shown(&[(None, 30), (Some(9000), 190)]), [690, 500]);
    }
}
