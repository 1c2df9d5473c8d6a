//! The start of the units of a machine, or the commands to run instead.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use pando_proto::mon::{GetStatusResponse, HostState};
use pando_rpc::Retry;

use super::files::quoted;
use super::machine::{DAEMON_USER, HostRole, Machine, Membership, MountRole};
use crate::failure::{Failure, Result};
use crate::session::Session;

/// The wait for daemons that were just started.
pub const START: Retry = Retry::every(Duration::from_millis(500)).for_time(Duration::from_secs(180));

/// A process of a machine.
pub struct Service {
    pub unit: String,
    /// The command line that does the same as the unit.
    pub command: String,
}

fn osd_instance(index: usize) -> String {
    format!("disk{}", index + 1)
}

pub fn osd_unit(index: usize) -> String {
    format!("pando-osd@{}", osd_instance(index))
}

/// Returns the data directory that the unit of a disk uses.
pub fn osd_dir(machine: &Machine, index: usize) -> PathBuf {
    machine.state(&format!("osd-{}", osd_instance(index)))
}

fn word(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Returns the daemons of a host.
pub fn of_host(machine: &Machine, membership: &Membership, host: &HostRole) -> Vec<Service> {
    let user = if machine.other_root().is_none() { format!("runuser -u {DAEMON_USER} -- ") } else { String::new() };
    let daemon = |unit: String, kind: &str, flags: String| {
        let config = word(&machine.config(&format!("{kind}.toml")));
        Service { unit, command: format!("{user}pando daemon {kind} --config {config}{flags}") }
    };
    let mons = format!(" --mons {}", quoted(&membership.mons.join(",")));
    let mut services = Vec::new();
    if host.mon.is_some() {
        services.push(daemon("pando-mon".to_owned(), "mon", String::new()));
    }
    for index in 0..host.disks.len() {
        services.push(daemon(
            osd_unit(index),
            "osd",
            format!("{mons} --data-dir {} --strict", word(&osd_dir(machine, index))),
        ));
    }
    services.push(daemon("pando-mds".to_owned(), "mds", mons));
    services
}

/// Returns the instances of all OSDs of a machine, also of those that somebody has added by hand.
pub fn osd_instances(machine: &Machine) -> Vec<String> {
    let entries = std::fs::read_dir(machine.state("")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("osd-").map(str::to_owned)).collect()
}

pub fn of_mount(machine: &Machine, membership: &Membership, mount: &MountRole) -> Result<Service> {
    let command = format!(
        "pando mount --mons {} --credential {} -o allow_other {} {}",
        quoted(&membership.mons.join(",")),
        word(&mount.credential),
        quoted(&mount.dir),
        word(&mount.at)
    );
    let unit = match machine.has_systemd() {
        true => {
            run(Command::new("systemd-escape").args(["--template", "pando-mount@.service", "--path"]).arg(&mount.at))?
        }
        false => String::new(),
    };
    Ok(Service { unit, command })
}

pub fn signer(machine: &Machine) -> Service {
    let root = machine.other_root().map(|root| format!("env PANDO_ROOT={} ", word(root))).unwrap_or_default();
    Service { unit: "pando-join".to_owned(), command: format!("{root}pando token serve") }
}

/// Runs a program, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    let program = PathBuf::from(command.get_program());
    let output = command.stdin(Stdio::null()).output().map_err(|error| Failure::local(&program, &error))?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
        return Err(Failure::Local(format!("{} has failed: {cause}", program.display())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn switch(verb: &str, units: impl IntoIterator<Item = String>) -> Result<()> {
    // The command also makes systemd read the new drop-ins.
    run(Command::new("systemctl").args([verb, "--quiet", "--now", "--"]).args(units)).map(drop)
}

/// Starts services, now and at each boot. Returns the commands that the user has to run, if there is no systemd.
pub fn start(machine: &Machine, services: Vec<Service>) -> Result<Vec<String>> {
    if !machine.has_systemd() {
        return Ok(services.into_iter().map(|service| service.command).collect());
    }
    switch("enable", services.into_iter().map(|service| service.unit)).map(|()| Vec::new())
}

/// Stops units for good.
pub fn stop(units: Vec<String>) -> Result<()> {
    switch("disable", units)
}

/// Waits until all daemons of a host have registered.
pub async fn wait_for(session: &Session, host: &HostRole) -> Result<GetStatusResponse> {
    let admin = session.admin()?;
    let look = || async {
        let status = admin.status().await.map_err(|error| (!error.is_credential_refused(), error.message))?;
        let is_complete = status.hosts.iter().any(|listed| {
            let runs = !matches!(listed.state(), HostState::Down | HostState::Degraded);
            listed.name == host.name && runs && listed.osds.len() >= host.disks.len() && !listed.ranks.is_empty()
        });
        let has_vote = host.mon.is_none_or(|id| status.voting_mons.contains(&id));
        if is_complete && has_vote { Ok(status) } else { Err((true, status.health.unwrap_or_default().verdict)) }
    };
    START.run(|(may_pass, _): &(bool, String)| *may_pass, look).await.map_err(|(_, cause)| {
        Failure::Local(format!(
            "the daemons of {} have not all started: read `journalctl -u 'pando-*'`, and repeat this command. {cause}",
            host.name
        ))
    })
}

/// Returns the lines that ask the user to start processes.
pub fn instructions(commands: &[String]) -> Vec<String> {
    if commands.is_empty() {
        return Vec::new();
    }
    let heading = "No systemd runs the units here, so start each of these yourself, and keep it running:".to_owned();
    std::iter::once(heading).chain(commands.iter().map(|command| format!("  {command}"))).collect()
}
