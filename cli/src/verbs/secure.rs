//! `pando secure init`, `issue` and `show`. JSON: `name`, `serial`, `expires` (seconds since the Unix epoch), `file`.

use std::path::{Path, PathBuf};

use pando_proto::access::Identity;
use pando_rpc::tls::{self, Authority, DEFAULT_LIFETIME, Issued};
use serde_json::json;

use crate::args::{AuthorityArgs, SecureCommand};
use crate::failure::Result;
use crate::output;
use crate::setup::machine::Machine;

const DEFAULT_DIR: &str = "pando-credentials";

impl AuthorityArgs {
    pub fn dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR))
    }

    pub fn issue(&self, authority: &Authority, name: &str) -> Result<Issued> {
        Ok(authority.issue(name, self.valid_for.unwrap_or(DEFAULT_LIFETIME))?)
    }
}

pub fn run(command: SecureCommand, json: bool) -> Result<()> {
    match command {
        SecureCommand::Init { names, authority } => {
            issue_all(&names, &authority, Authority::create, json)?;
            if json {
                return Ok(());
            }
            let key = authority.dir().join("authority.key");
            output::line("Start each daemon with --credential and its own file.")?;
            output::line(format!("Keep {} away from the daemons: its holder can make any credential.", key.display()))
        }
        SecureCommand::Issue { names, mut authority } => {
            let machine = Machine::current();
            if authority.dir.is_none() && !Authority::exists_in(authority.dir()) && machine.has_authority() {
                authority.dir = Some(machine.authority_dir());
            }
            issue_all(&names, &authority, Authority::open, json)
        }
        SecureCommand::Show { files } => {
            let read = |path: PathBuf| Ok(Issued { identity: tls::identity_in(&path)?, path });
            print(&files.into_iter().map(read).collect::<Result<Vec<_>>>()?, json)
        }
    }
}

fn issue_all(
    names: &[String],
    args: &AuthorityArgs,
    open: fn(&Path) -> Result<Authority, pando_proto::Error>,
    json: bool,
) -> Result<()> {
    // A wrong name changes nothing.
    for name in names {
        Authority::check_name(name)?;
    }
    let authority = open(args.dir())?;
    print(&names.iter().map(|name| args.issue(&authority, name)).collect::<Result<Vec<_>, _>>()?, json)
}

pub fn print(credentials: &[Issued], json: bool) -> Result<()> {
    let mut rows = Vec::new();
    for Issued { path, identity: Identity { name, serial, expires, .. } } in credentials {
        let file = output::shown(path.as_os_str().as_encoded_bytes());
        if json {
            output::line(json!({"name": name, "serial": serial, "expires": expires, "file": file}).to_string())?;
        }
        rows.push(vec![name.clone(), serial.clone(), tls::date(*expires), file]);
    }
    if json { Ok(()) } else { output::table(&["NAME", "SERIAL", "EXPIRES", "FILE"], &rows) }
}
