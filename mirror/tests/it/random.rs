//! Rounds under random changes. They are dropped at random steps, and meet changes at the target, quotas, and
//! promotions.

mod bad_days;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_client::{Difference, OpenOptions, QuotaChange, RestoreOptions, XattrMode};
use pando_cluster_map::mirrors::{Condition, MarkKind};
use pando_mirror::{MirrorError, Options, Refusal, Wanted};
use pando_proto::acl;
use pando_test_support::wait::wait_until_async;

use crate::rig::{Site, acl_for, assert_equal, discarding, mirrored, until};

/// No clone is made beyond so many entries.
const MAX_ENTRIES: usize = 50;

struct Dice(u64);

impl Dice {
    fn below(&mut self, count: usize) -> usize {
        pando_proto::random::splitmix(&mut self.0) as usize % count
    }

    fn one_of(&mut self, paths: &[PathBuf]) -> PathBuf {
        paths[self.below(paths.len())].clone()
    }

    /// Returns a condition that holds after a random number of polls.
    fn countdown(&mut self) -> impl FnMut() -> bool + use<> {
        let mut polls = 10 + self.below(70);
        move || {
            polls = polls.saturating_sub(1);
            polls == 0
        }
    }
}

/// Returns the directories and the other entries of a site's newest state. A listing of the living tree would fill clones.
async fn paths_of(site: &Site) -> [Vec<PathBuf>; 2] {
    let mut paths = [vec![], vec![PathBuf::from("/d/f")]];
    for (path, text) in site.view(&format!("/d/.snapshots/{}", site.status().await.complete.unwrap())).await {
        paths[usize::from(!text.starts_with("Directory"))].push(Path::new("/d").join(path).components().collect());
    }
    paths
}

/// Tries random changes. Only a source gets the settings that would keep a directory from being removed.
async fn change(site: &Site, dice: &mut Dice, count: usize, is_source: bool) {
    let [mut dirs, mut files] = paths_of(site).await;
    let is_small = dirs.len() + files.len() < MAX_ENTRIES;
    dirs.extend(["/out/a", "/out/b"].map(PathBuf::from));
    files.extend(["/out/a/f", "/out/b/g"].map(PathBuf::from));
    for _ in 0..count {
        let dir = dice.one_of(&dirs[1..]);
        let file = dice.one_of(&files);
        let new = dice.one_of(&dirs).join(["a", "b", "c", "f", "g", "h"][dice.below(6)]);
        let any = [dice.one_of(&dirs), file.clone()][dice.below(2)].clone();
        let x = dice.below(1000);
        let content = vec![x as u8; [0, 9, 9, 2000, 9000][x % 5]];
        let xattr =
            [&b"user.a"[..], b"trusted.b", b"security.capability", acl::ACCESS_XATTR, acl::DEFAULT_XATTR][x % 5];
        let roll = dice.below(if is_source { 36 } else { 32 });
        let changing = async {
            match roll {
                0..=2 => site.create_dir_all(&new).await.map(|()| dirs.push(new.clone())),
                3..=6 => site.write(&new, content).await.map(|()| files.push(new.clone())),
                7 => site.write(&file, content).await,
                8 => site.rewrite(&file).await,
                9..=12 => site.hard_link(&file, &new).await,
                13 => site.symlink(["a", "../b"][x % 2], &new).await,
                14 => site.remove_file(&file).await,
                15 if x < 500 || !is_small => site.remove_dir_all(&dir).await,
                15 | 16 => site.rename(&file, &new).await,
                17..=19 => site.rename(&dir, &new).await.map(|()| dirs.push(new.clone())),
                // A directory takes the place of its parent, which moves below it.
                20 if dir.iter().count() > 3 => {
                    let parent = dir.parent().unwrap();
                    site.rename(&dir, "/d/swap").await?;
                    site.exchange(parent, "/d/swap").await?;
                    site.rename("/d/swap", &dir).await
                }
                20 | 21 => site.exchange(&dir, dice.one_of(&dirs[1..])).await,
                22 => site.exchange(&dir, &file).await,
                23 => site.set_permissions(&any, [0o4755, 0o2770, 0, 0o644][x % 4]).await,
                24 => site.lchown(&any, Some(x as u32), Some(7)).await,
                25 | 26 => site.set_xattr(&any, xattr, acl_for(x as u32), XattrMode::Set).await,
                27 => site.remove_xattr(&any, xattr).await,
                28 => {
                    let open = OpenOptions::new().write(true).open(site, &file).await?;
                    open.write_at(x as u64 * 100, "in place").await?;
                    open.close().await
                }
                29 => site.split_subtree(&dir).await.map(drop),
                // The clone has equal contents, and no links.
                30 | 31 if is_small => {
                    site.clone_tree(&dir, &new).await?;
                    if x < 500 { site.exchange(&dir, &new).await } else { Ok(()) }
                }
                32 => site.restore(&any, &RestoreOptions::default()).await.map(drop),
                33 if x < 400 => site.roll_back("/d", "last").await.map(drop),
                34 => {
                    let base = dice.one_of(&dirs);
                    let since = site.snapshot_for_promotion(&base).await?;
                    let job = format!("/job-{}", since.number);
                    let _ = site.clone_tree(since.path_in(&base), &job).await;
                    let _ = site.write(format!("{job}/a/f"), content).await;
                    let promoted = site.promote(&job, &base, &since).await;
                    for it in site.snapshots(&base).await?.snapshots.iter().filter(|it| it.name.starts_with("run-")) {
                        let _ = site.remove_snapshot(&base, &it.name).await;
                    }
                    site.remove_snapshot(&base, &format!("@{}", since.number)).await.and(promoted)
                }
                _ => Ok(()),
            }
        };
        if changing.await.is_ok() {
            println!("  {roll}: {:?}", (dir, file, new, any, x));
        }
    }
}

/// Compares the quick diff with the walk. A snapshot of another directory has the same tree, and needs the walk.
async fn check_diff(site: &Site) {
    if site.try_exists("/d/.snapshots/last").await.unwrap() {
        let now = site.create_temporary_snapshot("/d", "").await.unwrap();
        let quick = site.diff("/d/.snapshots/last", now.path_in("/d")).await.unwrap();
        let walked = site.diff("/.snapshots/last/d", now.path_in("/d")).await.unwrap();
        let only_in = |one: &[Difference], other: &[Difference]| {
            Vec::from_iter(one.iter().filter(|it| !other.contains(it)).cloned())
        };
        assert!(quick == walked, "R145: {:?} and {:?}", only_in(&quick, &walked), only_in(&walked, &quick));
        site.remove_snapshot("/d", &format!("@{}", now.number)).await.unwrap();
    }
    // The removal of a replaced tree runs in the background, and changes the other names of its files (R130).
    wait_until_async("two snapshots have the same tree", async || {
        for dir in ["/", "/d"] {
            if site.try_exists(Path::new(dir).join(".snapshots/last")).await.unwrap() {
                site.remove_snapshot(dir, "last").await.unwrap();
            }
        }
        for dir in ["/", "/d"] {
            site.create_snapshot(dir, "last").await.unwrap();
        }
        site.diff("/.snapshots/last/d", "/d/.snapshots/last").await.unwrap().is_empty()
    })
    .await;
}

/// Writes at the target in the middle of a round. The write has to last, and has to stop the mirror.
async fn write_during_round(a: &Site, b: &Site, dice: &mut Dice) {
    let [dirs, files] = paths_of(b).await;
    let path = [dice.one_of(&dirs).join("f"), dice.one_of(&files)][dice.below(2)].clone();
    let note = format!("precious {}", dice.0);
    let mut is_written = false;
    let run = async |mirror: &mut pando_mirror::Mirror| {
        let mut round = Box::pin(mirror.round());
        let early = until(&mut round, dice.countdown()).await;
        is_written = b.write_small(&path, note.clone().into(), 0o644, false).await.is_ok();
        if let Some(outcome) = early { outcome } else { round.await }
    };
    if let Ok(round) = a.with_mirror(b, Options::default(), run).await {
        a.check_state(b, &round).await;
    }
    println!("  write to {}: {is_written}", path.display());
    let mut has_note = false;
    for (path, text) in b.view("/d").await {
        has_note |= text.starts_with("File") && b.read(Path::new("/d").join(path)).await.unwrap() == note;
    }
    // A symlink may have led out of the tree.
    if is_written && (has_note || !b.read(&path).await.is_ok_and(|content| content == note)) {
        assert!(has_note, "R147");
        let outcome = a.round(b, Options::default()).await;
        assert!(matches!(outcome, Err(MirrorError::Refused(Refusal::Changed(_)))), "{outcome:?}");
        a.mirror_with(b, discarding()).await;
    }
}

/// Runs rounds under tight quotas at the target. Each one has to end with a state.
async fn rounds_under_quotas(a: &Site, b: &Site, dice: &mut Dice) {
    while a.round(b, Options::default()).await.unwrap().is_repeated {}
    let [dirs, _] = paths_of(b).await;
    let limited = [dice.one_of(&dirs), dice.one_of(&dirs)];
    b.limit(&limited[0], QuotaChange::default().bytes(1 + dice.below(9000) as u64)).await;
    b.limit(&limited[1], QuotaChange::default().files(1 + dice.below(8) as u64)).await;
    for _ in 0..2 {
        change(a, dice, 20, true).await;
        a.round_until(b, Options::default(), dice.countdown()).await.unwrap();
        let round = a.round(b, Options::default()).await.unwrap();
        println!("  {limited:?}: {}{}", round.state, round.skipped);
        let condition = if round.state.kind == MarkKind::Partial { Condition::Partial } else { Condition::Current };
        assert_eq!([a.condition().await, b.condition().await], [condition; 2]);
    }
    b.remove_quotas().await;
}

async fn first_sites() -> (Site, Site) {
    let (a, b) = mirrored("a/b/c/ b/a/ c/ f a/f a/b/f a/b/c/g b/a/f c/h b/g=a/b/f").await;
    for site in [&a, &b] {
        site.make("/out/a/ /out/b/ /out/a/f /out/b/g").await;
        site.set_trash("/d", Some(Duration::from_secs(3600))).await.unwrap();
    }
    (a, b)
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

async fn run(seed: u64, rounds: u64) {
    let dice = &mut Dice(seed);
    let (mut a, mut b) = first_sites().await;
    for round in 0..rounds {
        let roll = dice.below(10);
        println!("seed {seed}, round {round}, kind {roll}");
        let count = dice.below(25);
        change(&a, dice, count, true).await;
        check_diff(&a).await;
        for _ in 0..dice.below(4) {
            let round = a.round_until(&b, Options::default(), dice.countdown()).await.unwrap();
            println!("  dropped: {}", round.is_none());
            let complete = a.status().await.complete.unwrap();
            assert!(b.status().await.complete.is_some_and(|at_target| at_target.millis >= complete.millis), "R146");
        }
        match roll {
            0 | 1 => write_during_round(&a, &b, dice).await,
            2 | 3 => {
                change(&b, dice, 12, false).await;
                let before = b.view("/d").await;
                if let Some(kept) = a.round(&b, discarding()).await.unwrap().kept {
                    assert_equal(&before, &b.view(&format!("/d/.snapshots/{kept}")).await);
                }
            }
            4 => {
                let state = b.promote_target(false).await.unwrap().state.unwrap();
                assert_equal(&a.view(&format!("/d/.snapshots/{state}")).await, &b.view("/d").await);
                (a, b) = (b, a);
                change(&a, dice, 8, true).await;
                a.mirror_with(&b, discarding()).await;
            }
            // Each such step waits for the counting.
            5 if round % 3 == 1 => rounds_under_quotas(&a, &b, dice).await,
            // The target returns to an older state, and the mirror undoes that.
            6 => {
                let status = b.status().await;
                let mut names = b.snapshot_names().await;
                let is_state = |name: &String| name.starts_with(&format!("mirror-{}", status.newest.id));
                names.retain(|name| is_state(name) && *name <= status.complete.unwrap().to_string());
                let name = &names[dice.below(names.len())];
                b.promote_to(Wanted::State(name)).await.unwrap();
                assert_equal(&b.view(&format!("/d/.snapshots/{name}")).await, &b.view("/d").await);
                a.mirror_with(&b, discarding()).await;
            }
            _ => {}
        }
        while a.round(&b, Options::default()).await.unwrap().is_repeated {}
        assert_eq!(a.status().await.complete, b.status().await.complete);
        assert_eq!([a.condition().await, b.condition().await], [Condition::Current; 2]);
    }
}

#[tokio::test]
async fn r147_each_state_equals_its_source_and_no_write_is_lost() {
    run(number("PROPTEST_RNG_SEED", 1), number("PANDO_MIRROR_ROUNDS", 25)).await;
}
