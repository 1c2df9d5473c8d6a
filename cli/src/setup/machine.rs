//! [`Machine`]: the places of Pando's files on this machine, and the record of the cluster that it has joined.

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use pando_grammar::config_file;
use pando_rpc::tls::Authority;
use serde::{Deserialize, Serialize};

use super::files::{self, Owner};
use crate::failure::{Failure, Result};
use crate::output::text_of;

/// The name of the administrator whose credential lies beside the authority's key.
pub const ADMINISTRATOR: &str = "admin.root";
/// The user as which the daemons run.
pub const DAEMON_USER: &str = "pando";
const MEMBERSHIP_HEADER: &str =
    "# Written by `pando init` or `pando join`. Commands use `mons` and `credential` unless you name others.\n";

/// The cluster to which this machine belongs, as `/etc/pando/pando.toml` has it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Membership {
    pub mons: Vec<String>,
    /// The credential for commands, unless the machine has that of the administrator.
    pub credential: PathBuf,
    /// The fingerprint of the cluster's authority, in hexadecimal digits.
    pub authority: String,
    pub host: Option<HostRole>,
    pub mount: Option<MountRole>,
}

/// The daemons that this machine runs.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct HostRole {
    pub name: String,
    pub address: IpAddr,
    pub disks: Vec<PathBuf>,
    /// The number of the host's mon, if it has one.
    pub mon: Option<u64>,
    /// The IDs of the tokens that the host has used.
    pub tokens: Vec<String>,
}

/// The mount that this machine makes at each boot.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct MountRole {
    /// The local directory.
    pub at: PathBuf,
    /// The directory in the cluster.
    pub dir: String,
    pub credential: PathBuf,
    /// The ID of the token.
    pub token: String,
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub struct Machine {
    root: PathBuf,
}

impl Machine {
    /// Returns this machine, or the directory that `$PANDO_ROOT` puts in the place of its root.
    pub fn current() -> Self {
        let named = std::env::var_os("PANDO_ROOT").and_then(|root| std::path::absolute(root).ok());
        Self { root: named.unwrap_or_else(|| "/".into()) }
    }

    /// Returns `$PANDO_ROOT`, if it is set.
    pub fn other_root(&self) -> Option<&Path> {
        (self.root != Path::new("/")).then_some(&self.root)
    }

    /// True if systemd runs the units of this machine.
    pub fn has_systemd(&self) -> bool {
        self.other_root().is_none() && Path::new("/run/systemd/system").exists()
    }

    /// Returns the path of a file in `/etc/pando`.
    pub fn config(&self, name: &str) -> PathBuf {
        self.root.join("etc/pando").join(name)
    }

    /// Returns the path of a credential.
    pub fn credential(&self, identity: &str) -> PathBuf {
        self.config(&format!("{identity}.pem"))
    }

    /// Returns the file with the variables of the units and mount helpers.
    pub fn variables(&self) -> PathBuf {
        self.root.join("etc/default/pando")
    }

    /// Returns the path of a directory in `/var/lib/pando`.
    pub fn state(&self, name: &str) -> PathBuf {
        self.root.join("var/lib/pando").join(name)
    }

    /// Returns the file with which Pando adds to a unit.
    pub fn drop_in(&self, unit: &str) -> PathBuf {
        self.root.join(format!("etc/systemd/system/{unit}.service.d/pando-join.conf"))
    }

    /// Returns the directory with the authority's key and the administrator's credential.
    pub fn authority_dir(&self) -> PathBuf {
        self.config("authority")
    }

    pub fn admin_credential(&self) -> PathBuf {
        self.authority_dir().join(format!("{ADMINISTRATOR}.pem"))
    }

    pub fn has_authority(&self) -> bool {
        Authority::exists_in(&self.authority_dir())
    }

    /// Opens the authority.
    pub fn authority(&self) -> Result<Authority> {
        if !self.has_authority() {
            return Err(Failure::Local(format!(
                "{} has no authority that you can read: run this as root on the host of `pando init`",
                text_of(&self.authority_dir())
            )));
        }
        Ok(Authority::open(&self.authority_dir())?)
    }

    /// Returns the owner for the files of the daemons. Below another root, the caller runs them.
    pub fn daemon_owner(&self) -> Result<Option<Owner>> {
        if self.other_root().is_some() {
            return Ok(None);
        }
        let user = nix::unistd::User::from_name(DAEMON_USER).ok().flatten().ok_or_else(|| {
            Failure::Local(format!("this machine has no user {DAEMON_USER}: install Pando as docs/install.md says"))
        })?;
        Ok(Some(Owner { uid: user.uid.as_raw(), gid: user.gid.as_raw() }))
    }

    /// Checks that the caller may change the machine, and keeps other such commands out until the result is dropped.
    pub fn lock(&self) -> Result<File> {
        if self.other_root().is_none() && !rustix::process::geteuid().is_root() {
            return Err(Failure::Local("only root can change the setup of this machine: use sudo".to_owned()));
        }
        // A lock file would outlast a command that is refused.
        let dir = self.other_root().unwrap_or(Path::new("/etc"));
        let file = File::open(dir).map_err(|error| Failure::local(dir, &error))?;
        let busy = |_| Failure::Local("another `pando init`, `join` or `leave` runs here: wait for it".to_owned());
        file.try_lock().map_err(busy)?;
        Ok(file)
    }

    pub fn membership_file(&self) -> PathBuf {
        self.config("pando.toml")
    }

    /// Returns the cluster of this machine, if `pando init` or `pando join` has set it up.
    pub fn membership(&self) -> Result<Option<Membership>> {
        let path = self.membership_file();
        if !path.exists() {
            return Ok(None);
        }
        config_file::read(Some(&path), "pando").map(Some).map_err(Failure::Usage)
    }

    /// Stores the membership, and gives its mons to the units.
    pub fn save(&self, membership: &Membership) -> Result<()> {
        files::set_variables(&self.variables(), &[("PANDO_MONS", &membership.mons.join(","))])?;
        let text =
            toml::to_string(membership).map_err(|error| Failure::Usage(format!("cannot store this: {error}")))?;
        files::write(&self.membership_file(), &(MEMBERSHIP_HEADER.to_owned() + &text), files::PUBLIC, None)
    }

    /// Stores the present mons of the cluster, so that this machine finds it while some are down.
    pub fn update_mons(&self, mons: Vec<String>) -> Result<()> {
        match self.membership()? {
            Some(known) if known.mons != mons => self.save(&Membership { mons, ..known }),
            _ => Ok(()),
        }
    }

    /// Returns the most powerful credential that the caller has on this machine.
    pub fn credential_for_commands(&self, membership: &Membership) -> PathBuf {
        let admin = self.admin_credential();
        if admin.exists() { admin } else { membership.credential.clone() }
    }
}
