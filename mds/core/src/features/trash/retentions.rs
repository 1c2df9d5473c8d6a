//! The retentions of an inode: one for each trash that keeps a name of it (R99).

use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{Retention, Retentions};

use crate::store::inode::Inode;

/// Retentions that an inode has beside its last one (I8).
const MAX_OTHER_RETENTIONS: usize = 8;

/// Returns the retentions of an inode, the last one first. The inode is kept while any of them lasts.
pub fn retentions_of(inode: &Inode) -> impl Iterator<Item = &Retention> {
    inode.retention.as_deref().into_iter().chain(inode.other_retentions.iter().flat_map(|others| &others.list))
}

/// Returns a retention in `trash` that ends before neither of two others.
fn outlasting(one: Retention, other: Retention, trash: u64) -> Retention {
    Retention {
        removed_at: one.removed_at.max(other.removed_at),
        expires: one.expires.max(other.expires),
        trash,
        map_epoch: one.map_epoch.max(other.map_epoch),
    }
}

/// Lets an inode be kept for as long as a further removed name.
pub(crate) fn extend_retention(inode: &mut Inode, added: Option<Retention>) {
    let Some(mut last) = added else { return };
    let mut others = Vec::new();
    for earlier in retentions_of(inode).copied() {
        if earlier.trash == last.trash {
            last = outlasting(earlier, last, last.trash);
        } else if earlier.expires > last.removed_at {
            others.push(earlier);
        }
    }
    if others.len() > MAX_OTHER_RETENTIONS {
        // The trash of the root is emptied only together with all others.
        let surplus = others.split_off(MAX_OTHER_RETENTIONS - 1);
        others.extend(surplus.into_iter().reduce(|one, other| outlasting(one, other, ROOT_SUBTREE.0)));
    }
    inode.retention = Some(Box::new(last));
    inode.other_retentions = (!others.is_empty()).then(|| Box::new(Retentions { list: others }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r99_an_inode_with_names_in_many_trashes_outlasts_each_of_them() {
        let mut inode = Inode::default();
        for trash in 2..40 {
            let expires = 1000 - trash as i64;
            extend_retention(&mut inode, Some(Retention { removed_at: 1, expires, trash, map_epoch: trash }));
        }
        assert!(retentions_of(&inode).count() <= MAX_OTHER_RETENTIONS + 1);
        for trash in 2..40 {
            let covers = |it: &Retention| [trash, ROOT_SUBTREE.0].contains(&it.trash) && it.map_epoch >= trash;
            assert!(retentions_of(&inode).any(|it| covers(it) && it.expires >= 1000 - trash as i64), "{trash}");
        }
    }
}
