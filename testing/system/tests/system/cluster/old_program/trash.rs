//! Calls for trashes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pando_client::{
    Client, PlannedEntry, RestoreChoice, RestoreOptions, RestorePlan, Restored, Result, SubtreeId, Trash, TrashEntry,
};

use super::HOUR;

pub async fn use_trash(client: &Client) -> Result<()> {
    client.set_trash("/d", Some(HOUR)).await?;
    let Trash { subtree, path, keep, .. } = client.trashes().remove(0);
    let _: SubtreeId = subtree;
    assert_eq!((path, keep), (PathBuf::from("/d"), HOUR));
    client.remove_dir_all("/d/sub").await?;
    let TrashEntry { path, removed_at, expires, metadata, .. } = client.list_trash("/d", false).await?.remove(0);
    assert!(path == Path::new("/d/sub") && removed_at < expires && metadata.is_dir());

    let mut options = RestoreOptions::default();
    let restored: Restored = client.restore("/d/sub", &options).await?;
    let Restored { files, directories, bytes, existing, older, forbidden, of_others, changed_owners, .. } = restored;
    assert_eq!([files, directories, bytes], [1u64, 1, 4]);
    assert_eq!([existing, older, forbidden, of_others, changed_owners], [0u64; 5]);
    let _: bool = restored.may_be_incomplete;
    client.remove_file("/d/a").await?;
    options.since = HOUR;
    options.to = Some(PathBuf::from("/d/copy"));
    options.merges = false;
    options.ino = None::<u64>;
    client.restore_with("/d/a", &options, |_: u64| ()).await?;
    assert_eq!(client.read("/d/copy").await?, "changed");
    client.empty_trash("/d").await?;
    client.set_trash("/d", None).await
}

pub async fn use_restore_plans(client: &Client) -> Result<()> {
    client.create_dir("/t").await?;
    client.set_trash("/t", Some(HOUR)).await?;
    let trashes: Vec<Trash> = client.own_trashes().await?;
    assert_eq!(trashes.len(), 1);
    client.write("/t/a", "text").await?;
    client.remove_file("/t/a").await?;
    let mut options = RestoreOptions::default();
    options.of_all_programs = true;
    let plan: RestorePlan<'_> = client.plan_restore("/t/a", &options).await?;
    let PlannedEntry { path, is_dir, removed_at, program, choice, .. } = plan.entries().next().unwrap();
    let _: (SystemTime, Option<OsString>) = (removed_at, program);
    assert_eq!((path.as_path(), is_dir, choice), (plan.destination(), false, RestoreChoice::Restored));
    use RestoreChoice::{Existing, Forbidden, Older, Replaced, Separate, TooDeep, Uncertain};
    assert!(![Existing, Forbidden, Older, Replaced, Separate, TooDeep, Uncertain].contains(&choice));
    assert_eq!(plan.expected().files, 1);
    let Restored { files, separate, replaced, uncertain, .. } = plan.run(|_: u64| ()).await?;
    assert_eq!([files, separate, replaced, uncertain], [1u64, 0, 0, 0]);
    Ok(())
}
