//! The name, address and disks of a new host, with the checks that come before any change.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pando_grammar::address::MON_PORT;
use pando_grammar::http::CONSOLE_PORT;
use pando_proto::access::identity_of_host;

use super::files;
use super::install::PendingKeys;
use super::machine::{DAEMON_USER, HostRole, Machine};
use crate::args::MachineArgs;
use crate::failure::{Failure, Result};
use crate::output::text_of;

/// The units of the daemons cannot write below these directories.
const PROTECTED_DIRS: [&str; 8] = ["/boot", "/etc", "/home", "/root", "/run/user", "/tmp", "/usr", "/var/tmp"];

/// Returns the host that the arguments describe. `default_address` is called if they name none.
pub fn new_host(
    machine: &Machine,
    args: &MachineArgs,
    default_address: impl FnOnce() -> Result<IpAddr>,
) -> Result<HostRole> {
    if args.disks.is_empty() {
        return Err(Failure::Usage("name the directory for this host's data: --disk DIR".to_owned()));
    }
    let name = name_of(args)?;
    identity_of_host(&name).map_err(|cause| Failure::Usage(format!("--name: {cause}")))?;
    if name.split('.').next() == Some("localhost") {
        return Err(Failure::Usage(format!("many machines are called {name}: choose another name with --name")));
    }
    let mut disks: Vec<PathBuf> = Vec::new();
    for disk in &args.disks {
        let disk = check_disk(machine, disk)?;
        if let Some(other) = disks.iter().find(|other| other.starts_with(&disk) || disk.starts_with(other)) {
            let disk = text_of(&disk);
            let other = text_of(other);
            return Err(Failure::Usage(format!("the disks {other} and {disk} overlap: name each disk once")));
        }
        disks.push(disk);
    }
    let address = args.address.map_or_else(default_address, Ok)?;
    if address.is_unspecified() {
        return Err(Failure::Usage(format!("--address: {address} is no address that other machines can reach")));
    }
    Ok(HostRole { name, address, disks, mon: None, tokens: Vec::new() })
}

/// Returns the name of this machine in the cluster.
pub fn name_of(args: &MachineArgs) -> Result<String> {
    let unnamed = |error| Failure::Usage(format!("cannot read the name of this machine ({error}): use --name"));
    args.name.clone().map_or_else(|| whoami::hostname().map_err(unnamed), Ok)
}

/// Refuses arguments that differ from those with which this host was set up.
pub fn check_same(host: &HostRole, args: &MachineArgs) -> Result<()> {
    let disks = Vec::from_iter(args.disks.iter().filter_map(|disk| real_path(disk).ok()));
    let is_same = args.name.as_ref().is_none_or(|name| *name == host.name)
        && args.address.is_none_or(|address| address == host.address)
        && (args.disks.is_empty() || disks == host.disks);
    if is_same {
        return Ok(());
    }
    Err(Failure::Local(format!(
        "this machine is the host {} at {} already, with the disks {}: add a disk as docs/disks.md says, or begin again \
         after `pando host rm` and `pando leave`",
        host.name,
        host.address,
        Vec::from_iter(host.disks.iter().map(|disk| text_of(disk))).join(", ")
    )))
}

/// Returns a path without symlinks. Only its last name may be missing.
pub fn real_path(path: &Path) -> Result<PathBuf> {
    let of_parent = || {
        let path = std::path::absolute(path).ok()?;
        Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
    };
    let real = path.canonicalize().ok().or_else(of_parent).ok_or_else(|| {
        Failure::Local(format!("the directory above {} does not exist: create it, or mount the disk", text_of(path)))
    })?;
    // These paths are written into the files of systemd.
    if real.to_str().is_none_or(|text| text.contains(|it: char| it.is_control() || "\"\\%".contains(it))) {
        return Err(Failure::Usage(format!("{}: choose a path without quotes, `\\` and `%`", text_of(&real))));
    }
    Ok(real)
}

/// Refuses anything but an empty directory, or a free name.
pub fn check_empty(dir: &Path) -> Result<()> {
    let cure = if dir.exists() && !dir.is_dir() {
        "is no directory: if it is a device, make a file system on it, mount that, and name the mount point"
    } else if files::has_content(dir) {
        "has data: name an empty directory"
    } else {
        return Ok(());
    };
    Err(Failure::Local(format!("{} {cure}", text_of(dir))))
}

fn check_disk(machine: &Machine, disk: &Path) -> Result<PathBuf> {
    let disk = real_path(disk)?;
    check_empty(&disk)?;
    let refuse = |cause: String| Err(Failure::Local(format!("{}: {cause}", text_of(&disk))));
    // After a typing error, the data would fill the disk of the system.
    if !disk.exists() {
        return refuse("there is no such directory: mount the disk there, or create it".to_owned());
    }
    if machine.has_systemd()
        && let Some(dir) = PROTECTED_DIRS.iter().find(|dir| disk.starts_with(dir))
    {
        return refuse(format!("the units cannot write below {dir}: mount the disk elsewhere, such as below /srv"));
    }
    if let Some(owner) = machine.daemon_owner()? {
        let is_closed = |dir: &&Path| dir.metadata().is_ok_and(|it| it.mode() & 0o001 == 0 && it.uid() != owner.uid);
        if let Some(dir) = disk.ancestors().skip(1).find(is_closed) {
            return refuse(format!("the user {DAEMON_USER} cannot enter {}: run `chmod o+x` on it", text_of(dir)));
        }
    }
    Ok(disk)
}

/// Refuses a machine that somebody has configured by hand. An interrupted command may have left any of these files.
pub fn check_unconfigured(machine: &Machine) -> Result<()> {
    if PendingKeys::exist_on(machine) {
        return Ok(());
    }
    let entries = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_named = |path: &Path, starts: &[&str]| {
        starts
            .iter()
            .any(|start| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(start.as_bytes())))
    };
    let is_data = |dir: &PathBuf| (dir.ends_with("mon") || is_named(dir, &["osd-"])) && files::has_content(dir);
    let is_credential =
        |file: &PathBuf| file.extension().is_some_and(|it| it == "pem") && is_named(file, &["mon.", "osd.", "mds."]);
    let variables = files::read(&machine.variables())?.unwrap_or_default();
    let mut mons = variables.lines().filter_map(|line| files::value_of(line, "PANDO_MONS"));
    let names_mons = mons.any(|mons| !["", "127.0.0.1"].contains(&mons.trim_matches(['"', '\''])));
    let found = (entries(machine.state("")).find(is_data))
        .or_else(|| entries(machine.config("")).find(is_credential))
        .or_else(|| names_mons.then(|| machine.variables()));
    match found {
        Some(path) => Err(Failure::Local(format!(
            "{} shows that this machine was set up by hand: continue as docs/by-hand.md says, or move that away",
            text_of(&path)
        ))),
        None => Ok(()),
    }
}

/// Returns the address of this machine, if it has exactly one. A guess could put the cluster on a public network.
pub fn only_address() -> Result<IpAddr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = interfaces.filter_map(|it| Some((it.address?.as_sockaddr_in()?.ip(), it.interface_name)));
    let usable = Vec::from_iter(addresses.filter(|(address, _)| !address.is_loopback() && !address.is_link_local()));
    let choices = match &usable[..] {
        [(only, _)] => return Ok((*only).into()),
        [] => "has no IPv4 address beyond loopback".to_owned(),
        all => format!("has {}", Vec::from_iter(all.iter().map(|(ip, name)| format!("{ip} ({name})"))).join(", ")),
    };
    Err(Failure::Usage(format!("this machine {choices}: name the address for the cluster with --address IP")))
}

/// Returns the address from which this machine reaches another one. No packet is sent.
pub fn address_towards(other: SocketAddr) -> Result<IpAddr> {
    let any: IpAddr = if other.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let found = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(other).and_then(|()| socket.local_addr()));
    let unrouted =
        |error| Failure::Local(format!("this machine has no route to {} ({error}): check its network", other.ip()));
    Ok(found.map_err(unrouted)?.ip())
}

/// Listens on a port of this machine, to show that a daemon could.
pub fn listen(address: IpAddr, port: u16) -> Result<TcpListener> {
    TcpListener::bind((address, port)).map_err(|error| {
        let cure = match error.kind() {
            std::io::ErrorKind::AddrInUse => "stop the program that uses this port",
            _ => "name an address of this machine with --address",
        };
        Failure::Local(format!("cannot listen on {} ({error}): {cure}", SocketAddr::new(address, port)))
    })
}

/// Checks the ports of a mon, and returns a listener on its main one.
pub fn listen_as_mon(address: IpAddr) -> Result<TcpListener> {
    listen(address, CONSOLE_PORT)?;
    listen(address, MON_PORT)
}
