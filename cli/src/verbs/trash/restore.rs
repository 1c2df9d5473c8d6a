//! `pando trash restore`: the plan, the copy, and the report of what was left out.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use pando_client::{Client, Errno, PlannedEntry, RestoreChoice, RestoreOptions, RestorePlan, Restored};

use crate::args::RestoreArgs;
use crate::failure::Result;
use crate::output::{self, bytes_text, nanos, object_with, text_of, time_text};
use crate::progress::Progress;
use crate::session::Session;

/// Names of one kind that a report lists.
const MAX_NAMED_ENTRIES: usize = 20;

pub async fn run(session: &Session, client: &Client, args: RestoreArgs) -> Result<()> {
    let mut options = RestoreOptions::default();
    options.since = args.since.unwrap_or(options.since);
    options.of_all_programs = args.since.is_some();
    options.takes_uncertain = args.uncertain;
    options.to = args.to.clone();
    options.merges = args.merge;
    options.ino = args.ino;
    let plan = client.plan_restore(&args.path, &options).await?;
    let path = plan.destination().to_owned();
    if args.dry_run {
        print_plan(session, &plan)?;
        print_counts(session, &path, &plan.expected(), true)?;
        return if session.json { Ok(()) } else { print_commands(&Vec::from_iter(plan.entries()), &args, &path) };
    }
    let notable: Vec<PlannedEntry> = plan.entries().filter(|it| it.choice != RestoreChoice::Restored).collect();
    let progress = Progress::new(args.quiet || session.json);
    let outcome = plan.run(|bytes| progress.add_done(bytes)).await;
    progress.clear();
    if let (Err(error), (files @ 1.., _)) = (&outcome, progress.done())
        && error.errno() != Errno::EIO
    {
        eprintln!("pando: {files} files are restored; the same command with `--merge` restores the others");
    }
    let restored = outcome?;
    print_counts(session, &path, &restored, false)?;
    if !session.json {
        print_commands(&notable, &args, &path)?;
    }
    print_warnings(&restored, &notable);
    Ok(())
}

fn word_of(choice: RestoreChoice) -> &'static str {
    match choice {
        RestoreChoice::Restored => "restored",
        RestoreChoice::Uncertain => "uncertain",
        RestoreChoice::Separate => "separate",
        RestoreChoice::Older => "older",
        RestoreChoice::Forbidden => "forbidden",
        RestoreChoice::Existing => "existing",
        RestoreChoice::TooDeep => "too_deep",
        RestoreChoice::Replaced => "replaced",
        RestoreChoice::OtherPermissions => "other_permissions",
        _ => "other",
    }
}

fn path_text(entry: &PlannedEntry) -> String {
    text_of(&entry.path) + if entry.is_dir { "/" } else { "" }
}

fn program_text(entry: &PlannedEntry) -> Option<String> {
    entry.program.as_ref().map(|program| text_of(Path::new(program)))
}

/// Prints the names that are left out for a reason that the user can overrule, each with the command that restores it.
fn print_commands(entries: &[PlannedEntry], args: &RestoreArgs, destination: &Path) -> Result<()> {
    let word_for = |path: &Path| quoted(&text_of(path));
    let reasons = [
        (
            RestoreChoice::Uncertain,
            "they may have been deleted earlier, like an old journal that can damage its database",
        ),
        (RestoreChoice::Separate, "they were no part of this deletion"),
        (RestoreChoice::OtherPermissions, "a later directory with the same path has other permissions"),
    ];
    for (choice, reason) in reasons {
        let mut left_out = Vec::from_iter(entries.iter().filter(|entry| entry.choice == choice));
        if left_out.is_empty() {
            continue;
        }
        output::line(format!("Left out because {reason}: {}. These commands restore them:", left_out.len()))?;
        // The last ones are the most likely to be missed.
        left_out.sort_by_key(|entry| Reverse(entry.removed_at));
        let count = if choice == RestoreChoice::OtherPermissions { left_out.len() } else { MAX_NAMED_ENTRIES };
        for entry @ PlannedEntry { path, ino, .. } in left_out.iter().copied().take(count) {
            let below = path.strip_prefix(&args.path);
            let place: PathBuf = below.map_or(path.clone(), |below| destination.join(below).components().collect());
            let flags = match choice {
                // The copy goes beside the later directory, so that the same directories are above it.
                RestoreChoice::OtherPermissions => {
                    format!(" --ino {ino} --to {}", quoted(&format!("{}.{ino}", text_of(&place))))
                }
                _ if place != *path => format!(" --to {}", word_for(&place)),
                _ => String::new(),
            };
            let note = program_text(entry).map_or_else(String::new, |program| format!(" by {program}"));
            let time = time_text(nanos(entry.removed_at));
            output::line(format!("  pando trash restore {}{flags}  # deleted{note} at {time} UTC", word_for(path)))?;
        }
        if left_out.len() > count {
            output::line(format!("  # and {} more: `--dry-run --to /NEW` lists all", left_out.len() - count))?;
        }
        if choice == RestoreChoice::Uncertain {
            let to = args.to.iter().map(|to| format!(" --to {}", word_for(to)));
            let flags = String::from_iter(to.chain(args.ino.map(|ino| format!(" --ino {ino}"))));
            output::line(format!(
                "  pando trash restore {}{flags} --merge --uncertain  # all of them",
                word_for(&args.path)
            ))?;
        }
    }
    Ok(())
}

/// Returns a word as a shell reads it.
fn quoted(word: &str) -> String {
    // Only a NUL cannot be quoted, and no path has one.
    shlex::try_quote(word).unwrap_or(word.into()).into_owned()
}

fn print_plan(session: &Session, plan: &RestorePlan<'_>) -> Result<()> {
    let mut entries: Vec<PlannedEntry> = plan.entries().collect();
    entries.sort_by(|one, other| one.path.cmp(&other.path));
    if session.json {
        return entries.iter().try_for_each(|entry| {
            let fields = [
                ("ino", entry.ino.into()),
                ("is_dir", entry.is_dir.into()),
                ("removed_at_ns", nanos(entry.removed_at).into()),
                ("program", program_text(entry).into()),
                ("choice", word_of(entry.choice).into()),
            ];
            output::object(object_with(&entry.path, fields))
        });
    }
    let row = |entry: &PlannedEntry| {
        let action = match entry.choice {
            RestoreChoice::Restored => "restore".to_owned(),
            other => format!("leave out ({})", word_of(other).replace('_', " ")),
        };
        let program = program_text(entry).unwrap_or_else(|| "-".to_owned());
        vec![action, time_text(nanos(entry.removed_at)), program, path_text(entry)]
    };
    output::table(&["PLAN", "DELETED (UTC)", "BY", "PATH"], &entries.iter().map(row).collect::<Vec<_>>())
}

fn print_counts(session: &Session, path: &Path, restored: &Restored, is_dry_run: bool) -> Result<()> {
    let Restored { files, directories, bytes, existing, older, forbidden, of_others, separate, changed_owners, .. } =
        *restored;
    if session.json {
        let counts = [
            ("files", files.into()),
            ("directories", directories.into()),
            ("bytes", bytes.into()),
            ("existing", existing.into()),
            ("older", older.into()),
            ("forbidden", forbidden.into()),
            ("of_others", of_others.into()),
            ("separate", separate.into()),
            ("replaced", restored.replaced.into()),
            ("other_permissions", restored.other_permissions.into()),
            ("uncertain", restored.uncertain.into()),
            ("changed_owners", changed_owners.into()),
            ("may_be_incomplete", restored.may_be_incomplete.into()),
            ("is_dry_run", is_dry_run.into()),
        ];
        return output::object(object_with(path, counts));
    }
    let verb = if is_dry_run { "Would restore" } else { "Restored" };
    output::line(format!(
        "{verb} {}: files {files} ({}), directories {directories}.",
        text_of(path),
        bytes_text(bytes)
    ))?;
    let notes = [
        (existing, "Left out because the name exists"),
        (older, "Left out because deleted earlier; a longer `--since` with `--merge` restores them"),
        (forbidden, "Left out because you may not read them; root can restore them"),
        (of_others, "Left out because they belong to other users; restore each by its path"),
        (
            restored.replaced,
            "Left out because a PUT or a rename has replaced them; `--dry-run` names them, and `--since` with `--to` \
             restores them",
        ),
        (changed_owners, "Restored with another owner or group"),
    ];
    let mut needed = notes.into_iter().filter(|(count, _)| *count > 0);
    needed.try_for_each(|(count, note)| output::line(format!("{note}: {count}.")))
}

fn print_warnings(restored: &Restored, notable: &[PlannedEntry]) {
    if let Some(deep) = notable.iter().find(|entry| entry.choice == RestoreChoice::TooDeep) {
        let name = text_of(Path::new(deep.path.file_name().unwrap_or_default()));
        eprintln!(
            "pando: warning: a restore stops at 2,047 levels of directories, so `{name}` is missing at that depth"
        );
    } else if restored.may_be_incomplete {
        eprintln!(
            "pando: warning: parts of this deletion may have left the trash already, because they expired or space was \
             low"
        );
    }
}
