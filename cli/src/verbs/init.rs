//! `pando init`. JSON: `host`, `address`, `mon` (its number), `start` (the commands to run if there is no systemd), `token`
//! (for the next host).

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use pando_cluster_map::{Pool, data_pg_count};
use pando_grammar::address::MON_PORT;
use pando_rpc::tls::{Authority, DEFAULT_LIFETIME};
use serde_json::json;

use super::{join, token};
use crate::args::InitArgs;
use crate::failure::{Failure, Result};
use crate::output::{self, text_of};
use crate::session::Session;
use crate::setup::install::{self, PendingKeys};
use crate::setup::ledger::Ledger;
use crate::setup::machine::{ADMINISTRATOR, HostRole, Machine, Membership};
use crate::setup::protocol::{SIGNER_PORT, Welcome};
use crate::setup::{files, plan, services, signer};

const FIRST_MON: u64 = 1;

pub async fn run(session: &Session, args: InitArgs) -> Result<()> {
    let machine = Machine::current();
    let _lock = machine.lock()?;
    let (membership, replicas) = match machine.membership()? {
        None => {
            let replicas = args.replicas.unwrap_or(Pool::MAX_SIZE);
            (create_cluster(&machine, &args, replicas)?, Some(replicas))
        }
        // The command was interrupted while the daemons started, or is repeated.
        Some(known) => match &known.host {
            Some(host) if machine.has_authority() => {
                plan::check_same(host, &args.machine).map(|()| (known.clone(), None))?
            }
            _ => return Err(join::has_joined(&known)),
        },
    };
    let host = membership.host.clone().expect("both cases have a host");
    let (mut commands, status) = join::start_host(session, &machine, &membership, &host).await?;
    let (token, for_signer) = token::open(&machine, &membership.mons, token::Terms::default()).await?;
    commands.extend(for_signer);
    if session.json {
        let address = host.address.to_string();
        let token = token.to_string();
        return output::object(
            json!({"host": host.name, "address": address, "mon": host.mon, "start": commands, "token": token}),
        );
    }
    let mut lines = join::describe_host(&host);
    lines.push(format!("Back up {}: only this host has the cluster's key.", text_of(&machine.authority_dir())));
    match replicas {
        Some(1) => {
            lines.push("The cluster keeps only 1 copy of each file, until you run `pando pool replicas`.".to_owned())
        }
        Some(count) => lines
            .push(format!("The cluster keeps {count} copies, so it needs {} more hosts before you use it.", count - 1)),
        None => lines.extend(status.and_then(|status| status.health).map(|health| health.verdict)),
    }
    if replicas.is_none() && args.replicas.is_some() {
        lines.push("The cluster exists already, so --replicas has no effect: use `pando pool replicas`.".to_owned());
    }
    lines.extend(services::instructions(&commands));
    lines.extend(token::instructions(&token, token::Terms::default().uses));
    lines.push("`pando token create` prints such a line for each further host.".to_owned());
    lines.into_iter().try_for_each(output::line)
}

fn create_cluster(machine: &Machine, args: &InitArgs, replicas: u32) -> Result<Membership> {
    plan::check_unconfigured(machine)?;
    let dir = machine.authority_dir();
    if machine.has_authority() && !PendingKeys::exist_on(machine) {
        return Err(Failure::Local(format!("{} has the key of another cluster: move it away first", text_of(&dir))));
    }
    let host = plan::new_host(machine, &args.machine, plan::only_address)?;
    plan::listen_as_mon(host.address)?;
    plan::listen(host.address, SIGNER_PORT)?;

    let keys = PendingKeys::of(machine)?;
    keys.save(machine)?;
    let authority = if machine.has_authority() { Authority::open(&dir) } else { Authority::create(&dir) }?;
    authority.issue(ADMINISTRATOR, DEFAULT_LIFETIME)?;
    let welcome = Welcome {
        // A repeated command gets the same ID.
        cluster_id: hex::encode(&authority.fingerprint()[..16]),
        mons: [(FIRST_MON, SocketAddr::new(host.address, MON_PORT).to_string())].into(),
        mon: Some(FIRST_MON),
        ..Welcome::default()
    };
    let names = signer::identities_of_host(&host.name, welcome.mon);
    let welcome = signer::with_certificates(&authority, welcome, names, &keys.public())?;
    Ledger::open(machine)?.add_to_host(&host.name, host.address, &welcome)?;
    let membership = install::host(machine, &keys, &welcome, host.clone())?;
    bootstrap(machine, &host, replicas)?;
    install::complete(machine, &membership)?;
    Ok(membership)
}

/// Creates the data directory of the first mon, unless an interrupted command has.
fn bootstrap(machine: &Machine, host: &HostRole, replicas: u32) -> Result<()> {
    let draft = machine.state("mon.new");
    let dir = machine.state("mon");
    if files::has_content(&dir) {
        return Ok(());
    }
    let _ = std::fs::remove_dir_all(&draft);
    let disks = host.disks.len() as u32;
    // The disks of this host alone must not suffice for the first placement, while one disk on each other host must.
    let expected_osds = disks + replicas - 1;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("pando").args(["daemon", "mon", "--bootstrap", "--config"]).arg(machine.config("mon.toml"));
    command.arg("--data-dir").arg(&draft).current_dir("/");
    command.args(["--replicas", &replicas.to_string(), "--expected-osds", &expected_osds.to_string()]);
    command.args(["--data-pgs", &data_pg_count(disks * replicas, replicas).to_string()]);
    if let Some(owner) = machine.daemon_owner()? {
        command.uid(owner.uid).gid(owner.gid);
    }
    services::run(&mut command)?;
    let published = std::fs::rename(&draft, &dir).and_then(|()| pando_rpc::directory::sync(&machine.state("")));
    published.map_err(|error| Failure::local(&dir, &error))
}
