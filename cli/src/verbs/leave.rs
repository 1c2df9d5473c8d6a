//! `pando leave`. JSON: `kept` (the directories that still have data or keys).

use std::path::PathBuf;

use serde_json::json;

use crate::args::LeaveArgs;
use crate::failure::{Failure, Result};
use crate::output::{self, text_of};
use crate::session::Session;
use crate::setup::install::{self, PendingKeys};
use crate::setup::machine::{HostRole, Machine, Membership};
use crate::setup::{files, now, services, signer};

pub async fn run(session: &Session, args: LeaveArgs) -> Result<()> {
    let machine = Machine::current();
    let _lock = machine.lock()?;
    let Some(membership) = machine.membership()? else {
        return Err(Failure::Local("this machine was not set up by `pando init` or `pando join`".to_owned()));
    };
    if let Some(host) = &membership.host
        && !args.force
    {
        check_removed(session, &machine, &membership, host).await?;
    }
    if machine.has_systemd() {
        stop_units(&machine, &membership)?;
    }
    let mut kept = Vec::new();
    if let Some(host) = &membership.host {
        kept = remove_host(&machine, host)?;
    }
    if let Some(mount) = &membership.mount {
        files::remove(&mount.credential)?;
        files::set_variables(&machine.variables(), &[("PANDO_CREDENTIAL", "")])?;
        install::set_mounted_dir(&machine, "/")?;
    }
    kept.retain(|dir| files::has_content(dir));
    if machine.has_authority() {
        kept.push(machine.authority_dir());
    }
    files::set_variables(&machine.variables(), &[("PANDO_MONS", "127.0.0.1")])?;
    PendingKeys::discard(&machine)?;
    files::remove(&machine.membership_file())?;

    let kept = Vec::from_iter(kept.iter().map(|dir| text_of(dir)));
    let mut text = "This machine has left the cluster.".to_owned();
    if !machine.has_systemd() {
        text += " Stop the daemons and mounts that you have started.";
    }
    if !kept.is_empty() {
        text += &format!(
            "\nThese still have data or keys, so empty them before you reuse the machine: {}",
            kept.join(", ")
        );
    }
    if session.json { output::object(json!({"kept": kept})) } else { text.lines().try_for_each(output::line) }
}

async fn check_removed(session: &Session, machine: &Machine, membership: &Membership, host: &HostRole) -> Result<()> {
    let own = session.elsewhere(membership.mons.clone(), Some(machine.credential_for_commands(membership)));
    let name = &host.name;
    let cause = match own.admin()?.status().await {
        Ok(status) if status.hosts.iter().all(|listed| listed.name != *name) => return Ok(()),
        // `pando host rm` has revoked the credential.
        Err(error) if error.is_credential_refused() && error.message.contains("revoked") => return Ok(()),
        Ok(_) => format!(
            "the cluster still has the host {name}: run `pando host drain {name}` and `pando host rm {name}` first"
        ),
        Err(error) => format!("the cluster does not say whether it still needs this host ({})", error.message),
    };
    Err(Failure::Local(format!("{cause}; --force leaves anyway")))
}

/// Stops the mount first, because it may need the daemons for its last changes.
fn stop_units(machine: &Machine, membership: &Membership) -> Result<()> {
    if let Some(mount) = &membership.mount {
        services::stop(vec![services::of_mount(machine, membership, mount)?.unit])?;
    }
    let mut units = vec![services::signer(machine).unit];
    if let Some(host) = &membership.host {
        units.extend(services::of_host(machine, membership, host).into_iter().map(|service| service.unit));
        units.extend(services::osd_instances(machine).iter().map(|instance| format!("pando-osd@{instance}")));
    }
    services::stop(units)
}

/// Removes the credentials of a host and the links to its disks. Returns the directories with its data.
fn remove_host(machine: &Machine, host: &HostRole) -> Result<Vec<PathBuf>> {
    let mut kept = host.disks.clone();
    let mon = machine.state("mon");
    if files::has_content(&mon) {
        let aside = machine.state(&format!("mon.left-{}", now()));
        std::fs::rename(&mon, &aside).map_err(|error| Failure::local(&mon, &error))?;
        kept.push(aside);
    }
    for index in 0..host.disks.len() {
        let link = services::osd_dir(machine, index);
        if link.is_symlink() {
            files::remove(&link)?;
        }
        files::remove(&machine.drop_in(&services::osd_unit(index)))?;
    }
    kept.extend(services::osd_instances(machine).iter().map(|instance| machine.state(&format!("osd-{instance}"))));
    for (_, name) in signer::identities_of_host(&host.name, host.mon) {
        files::remove(&machine.credential(&name))?;
    }
    Ok(kept)
}
