//! `pando fsck --repair` and `--accept` (R114, R115).
//!
//! `pando fsck --repair|--accept`. JSON: each step of the plan has `step` (a word), `effect` (a text) and `path`; a
//! move also has `from`. Each accepted file has `path` and `accepted_bytes`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pando_client::Client;
use pando_fsck::{LOST_AND_FOUND, LOST_BYTES_XATTR, Move, Plan, Pools, Report};
use pando_proto::mon::CheckEvent;
use pando_proto::{Epoch, Errno, Error, Reason};
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::output;
use crate::session::{Session, finish};
use crate::verbs::on_each;

/// Prints the steps of a plan.
pub fn print_plan(plan: &Plan, is_json: bool) -> Result<()> {
    let print = |(word, text): (&str, &str), path: &[u8], from: Option<&[u8]>| {
        if !is_json {
            return output::line(format!("plan: {}: {text}", output::shown(path)));
        }
        let mut fields = output::named("path", path, json!({"step": word, "effect": text}));
        if let Some(from) = from {
            output::put_name(&mut fields, "from", from);
        }
        output::object(fields)
    };
    for step in &plan.steps {
        print(step.effect, &step.path, None)?;
    }
    for Move { from, to } in &plan.moves {
        print(("move", "move it here, because its former path is unknown or in use"), to, Some(from))?;
    }
    Ok(())
}

/// Carries out the plan of a check. Returns true if anything has changed.
pub async fn carry_out(session: &Session, pools: &Pools, report: &Report) -> Result<bool> {
    let Report { plan, loss_number, .. } = report;
    let admin = session.admin()?;
    let mut map_epoch = Epoch(0);
    if plan.adopts_directory {
        map_epoch = admin.report_check(*loss_number, CheckEvent::Adopting).await?;
    }
    let applied = pando_fsck::apply(pools, plan, map_epoch).await?;
    for (step, error) in &applied.failures {
        Failure::from(error.clone().at(step.path.clone())).print();
    }
    if !plan.moves.is_empty() {
        let mons = session.mons().split(',').map(str::to_owned).collect();
        let client = Session::of_root(mons, session.credential.clone()).client().await?;
        let outcome = move_all(&client, &plan.moves).await;
        finish(client, outcome).await?;
    }
    if applied.count > 0 {
        admin.report_check(*loss_number, CheckEvent::Repaired).await?;
    }
    Ok(applied.count > 0)
}

async fn move_all(client: &Client, moves: &[Move]) -> Result<()> {
    let prepared = prepare_lost_and_found(client).await;
    for Move { from, to } in moves {
        let moved = match &prepared {
            Ok(()) => {
                client.rename_no_replace(OsStr::from_bytes(from), OsStr::from_bytes(to)).await.map_err(Error::from)
            }
            Err(error) => Err(error.clone()),
        };
        // A step that has found newer records has made no name. The next round plans it again.
        if let Some(error) = moved.err().filter(|error| error.errno != Errno::ENOENT) {
            let text = format!("it stays here, instead of {LOST_AND_FOUND}: {}", error.message);
            Failure::Local(format!("{}: {text}", output::shown(from))).print();
        }
    }
    Ok(())
}

/// Makes the directory, or checks that only root may enter it.
async fn prepare_lost_and_found(client: &Client) -> Result<(), Error> {
    match client.create_dir_with_mode(LOST_AND_FOUND, 0o700).await {
        Err(error) if error.errno() == Errno::EEXIST => {}
        made => return Ok(made.map(drop)?),
    }
    let found = client.symlink_metadata(LOST_AND_FOUND).await?;
    if !found.is_dir() || found.uid() != 0 {
        return Err(Error::new(Reason::InUse, "that is no directory of root"));
    }
    client.set_permissions(LOST_AND_FOUND, 0o700).await?;
    Ok(())
}

/// Accepts the lost parts of files.
pub async fn accept(session: &Session, client: &Client, paths: &[PathBuf]) -> Result<()> {
    on_each(paths, async |path| accept_one(client, path, session.json).await).await
}

async fn accept_one(client: &Client, path: &Path, is_json: bool) -> Result<()> {
    let bytes = match client.get_xattr(path, LOST_BYTES_XATTR).await {
        Err(error) if error.errno() == Errno::ENODATA => {
            let text = "this is no file with lost parts, or `pando fsck --repair --yes` has not marked it yet";
            return Err(Failure::from(error).saying(text));
        }
        value => String::from_utf8_lossy(&value?).parse::<u64>().unwrap_or(0),
    };
    client.remove_xattr(path, LOST_BYTES_XATTR).await?;
    if is_json {
        return output::object(output::object_with(path, [("accepted_bytes", bytes.into())]));
    }
    output::line(format!("{}: up to {bytes} lost bytes now read as zeros", output::shown(path.as_os_str().as_bytes())))
}
