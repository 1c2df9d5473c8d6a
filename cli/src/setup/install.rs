//! The keys, credentials and configuration that a machine gets.
//!
//! The keys are stored before their certificates are requested, and the membership is stored last. So an interrupted
//! command can ask for the same certificates again, and no daemon starts with a part of its files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use pando_grammar::address::MON_PORT;
use pando_rpc::tls::PrivateKey;
use strum::IntoEnumIterator as _;
use toml::Value;

use super::files::{self, Owner};
use super::machine::{HostRole, Machine, Membership, MountRole};
use super::protocol::{Holder, Welcome};
use super::services;
use crate::failure::{Failure, Result};
use crate::output::text_of;

const PENDING_FILE: &str = "pending.key";

/// The private keys of a machine that has not got its certificates yet. They never leave it.
pub struct PendingKeys(BTreeMap<Holder, PrivateKey>);

impl PendingKeys {
    /// True if an earlier command was interrupted.
    pub fn exist_on(machine: &Machine) -> bool {
        machine.config(PENDING_FILE).exists()
    }

    /// Returns the keys of an interrupted command, or new ones.
    pub fn of(machine: &Machine) -> Result<Self> {
        let stored = files::read(&machine.config(PENDING_FILE))?.unwrap_or_default();
        let stored: BTreeMap<Holder, String> = serde_json::from_str(&stored).unwrap_or_default();
        let key = |holder| {
            stored.get(&holder).and_then(|pem| PrivateKey::from_pem(pem)).map_or_else(PrivateKey::generate, Ok)
        };
        Holder::iter().map(|holder| Ok((holder, key(holder)?))).collect::<Result<_>>().map(Self)
    }

    pub fn public(&self) -> BTreeMap<Holder, String> {
        self.0.iter().map(|(holder, key)| (*holder, hex::encode(key.public()))).collect()
    }

    pub fn save(&self, machine: &Machine) -> Result<()> {
        let texts = BTreeMap::from_iter(self.0.iter().map(|(holder, key)| (holder, key.pem())));
        files::write(&machine.config(PENDING_FILE), &serde_json::json!(texts).to_string(), files::SECRET, None)
    }

    pub fn discard(machine: &Machine) -> Result<()> {
        files::remove(&machine.config(PENDING_FILE))
    }

    /// Writes a file for each certificate, and returns their paths.
    fn write_credentials(&self, machine: &Machine, welcome: &Welcome) -> Result<BTreeMap<Holder, PathBuf>> {
        let mut paths = BTreeMap::new();
        for (holder, certified) in &welcome.certificates {
            let path = machine.credential(&certified.name);
            let owner = if holder.is_daemon() { machine.daemon_owner()? } else { None };
            files::write(&path, &(self.0[holder].pem() + &certified.pem), files::SECRET, owner)?;
            paths.insert(*holder, path);
        }
        Ok(paths)
    }
}

fn text(path: &Path) -> Value {
    path.to_string_lossy().as_ref().into()
}

/// Gives a directory to the daemons.
fn hand_over(dir: &Path, owner: Option<Owner>) -> Result<()> {
    files::create_dir(dir)?;
    let changed = chown(dir, owner.map(|it| it.uid), owner.map(|it| it.gid));
    let changed = changed.and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o750)));
    changed.map_err(|error| Failure::local(dir, &error))
}

/// Writes the credentials and the configuration of the daemons, and prepares the disks. Returns the new membership.
pub fn host(machine: &Machine, keys: &PendingKeys, welcome: &Welcome, mut host: HostRole) -> Result<Membership> {
    let credentials = keys.write_credentials(machine, welcome)?;
    let credential = |holder| credentials.get(&holder).cloned().ok_or_else(incomplete);
    let address = Value::from(host.address.to_string());
    let configure = |file: &str, holder, own: Vec<(&str, Value)>| {
        let cluster = welcome.cluster_id.as_str().into();
        let common = [("credential", text(&credential(holder)?)), ("cluster_id", cluster)];
        files::set_keys(&machine.config(file), &[&own[..], &common].concat())
    };
    // An IPv6 address needs its brackets, so each address has a port.
    let any_port = Value::from(SocketAddr::new(host.address, 0).to_string());
    let listen = if host.address.is_ipv4() { address.clone() } else { any_port };
    let named = vec![("host", Value::from(host.name.as_str())), ("listen", listen)];
    configure("osd.toml", Holder::Osd, named.clone())?;
    let has_count = files::read(&machine.config("mds.toml"))?
        .is_some_and(|text| text.lines().any(|line| files::value_of(line, "ranks").is_some()));
    let count = if has_count { Vec::new() } else { vec![("ranks", "auto".into())] };
    configure("mds.toml", Holder::Ranks, [named, count].concat())?;
    if let Some(id) = welcome.mon
        && credentials.contains_key(&Holder::Mon)
    {
        let peers = welcome.mons.iter().map(|(id, address)| (id.to_string(), Value::from(address.as_str())));
        let with_port = |port| Value::from(SocketAddr::new(host.address, port).to_string());
        let own = vec![
            ("id", Value::Integer(id.cast_signed())),
            ("listen", with_port(MON_PORT)),
            ("http", with_port(pando_grammar::http::CONSOLE_PORT)),
            ("data_dir", text(&machine.state("mon"))),
            ("peers", Value::Table(peers.collect())),
        ];
        configure("mon.toml", Holder::Mon, own)?;
    }
    hand_over(&machine.state(""), machine.daemon_owner()?)?;
    for (index, disk) in host.disks.iter().enumerate() {
        attach_disk(machine, index, disk)?;
    }
    host.mon = welcome.mon;
    let earlier = machine.membership()?.unwrap_or_default();
    Ok(Membership { credential: credential(Holder::Viewer)?, host: Some(host), ..membership_after(earlier, welcome) })
}

/// Makes a disk the data directory of an OSD's unit, which then waits for the mount of the disk.
fn attach_disk(machine: &Machine, index: usize, disk: &Path) -> Result<()> {
    hand_over(disk, machine.daemon_owner()?)?;
    let link = services::osd_dir(machine, index);
    if link.canonicalize().ok().as_deref() != Some(disk) {
        files::remove(&link)?;
        symlink(disk, &link).map_err(|error| Failure::local(&link, &error))?;
    }
    let unit = format!("[Unit]\nRequiresMountsFor=\"{}\"\n", text_of(disk));
    files::write(&machine.drop_in(&services::osd_unit(index)), &unit, files::PUBLIC, None)
}

/// Writes the credential and the variables of a mount. Returns the new membership.
pub fn mount(machine: &Machine, keys: &PendingKeys, welcome: &Welcome, at: &Path, token: String) -> Result<Membership> {
    let credential = keys.write_credentials(machine, welcome)?.remove(&Holder::Client).ok_or_else(incomplete)?;
    let dir = welcome.dir.clone().ok_or_else(incomplete)?;
    files::create_dir(at)?;
    files::set_variables(&machine.variables(), &[("PANDO_CREDENTIAL", &credential.to_string_lossy())])?;
    set_mounted_dir(machine, &dir)?;
    let earlier =
        machine.membership()?.unwrap_or_else(|| Membership { credential: credential.clone(), ..Default::default() });
    Ok(Membership {
        mount: Some(MountRole { at: at.to_owned(), dir, credential, token }),
        ..membership_after(earlier, welcome)
    })
}

/// Makes the unit of the mount show a directory of the cluster. Its other options stay.
pub fn set_mounted_dir(machine: &Machine, dir: &str) -> Result<()> {
    const NAME: &str = "PANDO_MOUNT_OPTIONS";
    let variables = files::read(&machine.variables())?.unwrap_or_default();
    let present = variables.lines().filter_map(|line| files::value_of(line, NAME)).next_back();
    let present = present.and_then(shlex::split).unwrap_or_default().concat();
    let others = present.split(',').filter(|option| !option.is_empty() && !option.starts_with("subdir="));
    let mut options = Vec::from_iter(others.map(str::to_owned));
    if dir != "/" {
        options.push(format!("subdir={}", dir.trim_start_matches('/')));
    }
    files::set_variables(&machine.variables(), &[(NAME, &options.join(","))])
}

fn membership_after(earlier: Membership, welcome: &Welcome) -> Membership {
    Membership { mons: welcome.mons.values().cloned().collect(), authority: welcome.authority.clone(), ..earlier }
}

/// Stores the membership, which ends the installation.
pub fn complete(machine: &Machine, membership: &Membership) -> Result<()> {
    machine.save(membership)?;
    PendingKeys::discard(machine)
}

fn incomplete() -> Failure {
    Failure::Local(
        "the first host has sent only a part of the credentials: install the same version on both".to_owned(),
    )
}
