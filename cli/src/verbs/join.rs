//! `pando join`. JSON: `start` (the commands to run if there is no systemd); for a host also `host`, `address` and `mon`
//! (its number, or null); for a client `path` (in the cluster) and `at`.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use pando_cluster_map::FEATURE_LEVEL;
use pando_proto::mon::GetStatusResponse;
use pando_proto::{Epoch, Error, Reason};
use serde_json::json;

use crate::args::{JoinArgs, MachineArgs};
use crate::failure::{Failure, Result};
use crate::output::{self, bytes_text, text_of};
use crate::session::Session;
use crate::setup::install::{self, PendingKeys};
use crate::setup::machine::{HostRole, Machine, Membership};
use crate::setup::protocol::{self, Answer, HostRequest, JoinRequest, Welcome};
use crate::setup::token::Token;
use crate::setup::{now, plan, services, time_text};

/// The time for an answer of the signer, which serves one machine after the other.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn run(session: &Session, args: JoinArgs) -> Result<()> {
    let text = match args.token.as_str() {
        "-" => std::io::read_to_string(std::io::stdin()).map_err(|error| Failure::local("standard input", &error))?,
        text => text.to_owned(),
    };
    let token: Token = text.parse().map_err(Failure::Usage)?;
    let machine = Machine::current();
    let _lock = machine.lock()?;
    let known = machine.membership()?;
    match &known {
        Some(known) if known.authority != hex::encode(token.authority) => return Err(has_joined(known)),
        Some(_) => {}
        None => plan::check_unconfigured(&machine)?,
    }
    match (&args.client, token.is_for_client) {
        (Some(at), true) => join_as_client(session, &machine, known, &token, (at, &args.machine)).await,
        (None, false) => join_as_host(session, &machine, known, &token, &args.machine).await,
        (None, true) => {
            Err(Failure::Usage("this token is for a client: use `pando join TOKEN --client DIR`".to_owned()))
        }
        (Some(_), false) => Err(Failure::Usage(
            "this token is for a host: `pando token create --client USER --path DIR --rw` makes one for a client"
                .to_owned(),
        )),
    }
}

/// Returns the refusal for a machine of another cluster.
pub fn has_joined(known: &Membership) -> Failure {
    Failure::Local(format!("this machine belongs to the cluster at {}: run `pando leave` first", known.mons.join(",")))
}

async fn join_as_host(
    session: &Session,
    machine: &Machine,
    known: Option<Membership>,
    token: &Token,
    args: &MachineArgs,
) -> Result<()> {
    let earlier = known.as_ref().and_then(|known| known.host.clone());
    let host = match &earlier {
        Some(host) => plan::check_same(host, args).map(|()| host.clone())?,
        None => plan::new_host(machine, args, || plan::address_towards(token.signer))?,
    };
    let membership = match known {
        Some(known) if host.tokens.contains(&token.id()) => known,
        _ => {
            // OSDs and ranks listen on any free port.
            let mut listeners = vec![plan::listen(host.address, 0)?];
            if host.mon.is_none() {
                listeners.push(plan::listen_as_mon(host.address)?);
            }
            let ports = listeners.iter().flat_map(TcpListener::local_addr).map(|address| address.port()).collect();
            let request = HostRequest { address: host.address, ports, is_member: earlier.is_some() };
            let (keys, welcome) = enroll(machine, token, host.name.clone(), Some(request)).await?;
            let tokens = [host.tokens.clone(), vec![token.id()]].concat();
            let membership = install::host(machine, &keys, &welcome, HostRole { tokens, ..host })?;
            install::complete(machine, &membership)?;
            membership
        }
    };
    let host = membership.host.clone().expect("both cases have a host");
    let (commands, status) = start_host(session, machine, &membership, &host).await?;
    if session.json {
        let address = host.address.to_string();
        return output::object(json!({"host": host.name, "address": address, "mon": host.mon, "start": commands}));
    }
    let mut lines = describe_host(&host);
    lines.extend(services::instructions(&commands));
    lines.extend(status.and_then(|status| status.health).map(|health| health.verdict));
    lines.into_iter().try_for_each(output::line)
}

/// Starts the daemons of a host, and waits for them. Returns the commands to run instead, or the state of the cluster.
pub async fn start_host(
    session: &Session,
    machine: &Machine,
    membership: &Membership,
    host: &HostRole,
) -> Result<(Vec<String>, Option<GetStatusResponse>)> {
    let commands = services::start(machine, services::of_host(machine, membership, host))?;
    if !commands.is_empty() {
        return Ok((commands, None));
    }
    let own = session.elsewhere(membership.mons.clone(), Some(machine.credential_for_commands(membership)));
    let status = services::wait_for(&own, host).await?;
    machine.update_mons(status.mons.iter().map(|mon| mon.address.clone()).collect())?;
    Ok((commands, Some(status)))
}

/// Returns what a host runs, and on which file systems.
pub fn describe_host(host: &HostRole) -> Vec<String> {
    let mon = host.mon.map(|id| format!("mon {id}, ")).unwrap_or_default();
    let mut lines =
        vec![format!("This is the host {} at {}. It has {mon}ranks, and an OSD for:", host.name, host.address)];
    let device = |path: &Path| rustix::fs::stat(path).map(|found| found.st_dev).ok();
    for disk in &host.disks {
        let free = rustix::fs::statvfs(disk).map_or(0, |found| found.f_bavail.saturating_mul(found.f_frsize));
        let remark = if device(disk) == device(Path::new("/")) { ", on the disk of the system" } else { "" };
        lines.push(format!("  {} ({} free{remark})", text_of(disk), bytes_text(free)));
    }
    lines
}

async fn join_as_client(
    session: &Session,
    machine: &Machine,
    known: Option<Membership>,
    token: &Token,
    (at, args): (&Path, &MachineArgs),
) -> Result<()> {
    let at = plan::real_path(at)?;
    let earlier = known.as_ref().and_then(|known| known.mount.clone());
    let membership = match (known, earlier) {
        (Some(known), Some(mount)) if mount.token == token.id() && mount.at == at => known,
        (_, Some(mount)) => {
            return Err(Failure::Local(format!(
                "this machine mounts the cluster on {} already: run `pando leave` first, or add a mount as docs/mount.md says",
                text_of(&mount.at)
            )));
        }
        _ => {
            plan::check_empty(&at)?;
            let (keys, welcome) = enroll(machine, token, plan::name_of(args)?, None).await?;
            let membership = install::mount(machine, &keys, &welcome, &at, token.id())?;
            install::complete(machine, &membership)?;
            membership
        }
    };
    let mount = membership.mount.as_ref().expect("both cases have a mount");
    let own = session.elsewhere(membership.mons.clone(), Some(mount.credential.clone()));
    machine.update_mons(own.mon()?.get_map(Epoch(0)).await?.mons.values().map(|mon| mon.address.clone()).collect())?;
    let commands = services::start(machine, vec![services::of_mount(machine, &membership, mount)?])?;
    if session.json {
        return output::object(json!({"path": mount.dir, "at": text_of(&at), "start": commands}));
    }
    if commands.is_empty() {
        return output::line(format!(
            "{} of the cluster is mounted on {}, also after a reboot.",
            mount.dir,
            text_of(&at)
        ));
    }
    services::instructions(&commands).into_iter().try_for_each(output::line)
}

/// Gets the certificates of this machine. Until the trial has passed, neither the machine nor the cluster changes.
async fn enroll(
    machine: &Machine,
    token: &Token,
    name: String,
    host: Option<HostRequest>,
) -> Result<(PendingKeys, Welcome)> {
    let keys = PendingKeys::of(machine)?;
    let secret = hex::encode(token.secret);
    let request = JoinRequest {
        secret,
        is_trial: true,
        now: now(),
        feature_level: FEATURE_LEVEL,
        name,
        host,
        keys: keys.public(),
    };
    let unexpected =
        || Failure::Local("the first host gives an unexpected answer: install the same version".to_owned());
    let Answer::Passed(daemons) = ask(token, &request).await? else { return Err(unexpected()) };
    if let Some((address, error)) = protocol::find_unreachable(daemons).await {
        return Err(Failure::Local(format!(
            "this machine cannot reach the daemon at {address} ({error}): let it reach all TCP ports of each host"
        )));
    }
    keys.save(machine)?;
    match ask(token, &JoinRequest { is_trial: false, now: now(), ..request }).await? {
        Answer::Admitted(welcome) => Ok((keys, welcome)),
        _ => Err(unexpected()),
    }
}

/// Sends a request to the signer. A refusal becomes an error.
async fn ask(token: &Token, request: &JoinRequest) -> Result<Answer> {
    let mut io = protocol::connect(token.signer, token.authority).await.map_err(|error| unanswered(token, &error))?;
    let exchange = async {
        protocol::send(&mut io, request).await?;
        protocol::receive(&mut io).await
    };
    match async { tokio::time::timeout(ANSWER_TIMEOUT, exchange).await? }.await {
        Ok(Answer::Refused(cause)) => Err(Failure::Local(cause)),
        Ok(answer) => Ok(answer),
        Err(error) => {
            let text =
                format!("the first host has stopped answering at {} ({error}): repeat this command", token.signer);
            Err(Error::new(Reason::Unavailable, text).into())
        }
    }
}

fn unanswered(token: &Token, error: &std::io::Error) -> Failure {
    let signer = token.signer;
    if error.kind() == ErrorKind::PermissionDenied && error.raw_os_error().is_none() {
        return Failure::Local(format!("{signer} belongs to another cluster than this token: get a new token"));
    }
    // The signer exits when its last token has expired.
    if token.expires <= now() {
        return Failure::Local(format!(
            "this token has expired at {}, and this machine's clock says {}: run `pando token create` on the first host",
            time_text(token.expires),
            time_text(now())
        ));
    }
    Failure::Local(format!(
        "the first host does not answer at {signer} ({error}), and only it can admit machines: check that it is on, that \
         `pando token ls` there lists the token {}, that `pando token serve` (the unit pando-join) runs, and that no \
         firewall blocks the port",
        token.id()
    ))
}
