//! `pando token create`. JSON: `token`, `id`, `expires` (seconds since the Unix epoch), `start` (the commands to run if
//! there is no systemd).
//!
//! `pando token ls`. JSON: `id`, `expires`, `uses`, `used_by` (names of machines), `user` and `path` (null for a host).
//!
//! `pando token rm`. JSON: `id`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_grammar::address::{self, MON_PORT};
use pando_grammar::duration::HOUR;
use pando_proto::access::Role;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::rights::{Right, Squash, User};
use pando_proto::{Epoch, Error, Reason};
use pando_rpc::tls::{Authority, random_secret};
use serde_json::json;
use smart_default::SmartDefault;

use super::user;
use crate::args::{CreateTokenArgs, RightArgs, TokenCommand};
use crate::failure::{Failure, Result};
use crate::output::{self, text_of};
use crate::session::Session;
use crate::setup::ledger::{ClientGrant, Ledger, OpenToken};
use crate::setup::machine::Machine;
use crate::setup::protocol::{self, SIGNER_PORT};
use crate::setup::token::{Token, digest_of};
use crate::setup::{now, plan, services, signer, time_text};

/// The uses, lifetime and rights of a new token.
#[derive(SmartDefault)]
pub struct Terms {
    #[default(1)]
    pub uses: u32,
    #[default(HOUR)]
    valid_for: Duration,
    client: Option<ClientGrant>,
}

pub async fn run(session: &Session, command: TokenCommand) -> Result<()> {
    let machine = Machine::current();
    machine.authority()?;
    match command {
        TokenCommand::Create(args) => create(session, &machine, *args).await,
        TokenCommand::Ls => ls(session, &machine),
        TokenCommand::Rm { id } => {
            let id = id.parse().map_or(id.clone(), |token: Token| token.id());
            let ledger = Ledger::open(&machine)?;
            if !ledger.tokens(now())?.contains_key(&id) {
                return Err(Error::new(Reason::UnknownId, "no open token has this ID: see `pando token ls`").into());
            }
            ledger.remove_token(&id)?;
            session.confirm(json!({"id": id}))
        }
        TokenCommand::Serve => signer::serve(machine).await,
    }
}

async fn create(session: &Session, machine: &Machine, args: CreateTokenArgs) -> Result<()> {
    let CreateTokenArgs { client, rights, uses, valid_for } = args;
    if client.is_none() && rights.are_named() {
        return Err(Failure::Usage("only a client has rights: add --client USER".to_owned()));
    }
    // The signer has this credential, so the command also shows that it works for these mons.
    let session = &session.elsewhere(session.mon_addresses(), Some(machine.admin_credential()));
    let map = session.mon()?.get_map(Epoch(0)).await?;
    let client = match client {
        Some(name) => Some(grant(session, &map, name, &rights).await?),
        None => None,
    };
    let mons = Vec::from_iter(map.mons.values().map(|mon| mon.address.clone()));
    let terms = Terms { uses, client, valid_for: valid_for.unwrap_or(Terms::default().valid_for) };
    let (token, commands) = open(machine, &mons, terms).await?;
    if session.json {
        return output::object(
            json!({"token": token.to_string(), "id": token.id(), "expires": token.expires, "start": commands}),
        );
    }
    services::instructions(&commands).into_iter().chain(instructions(&token, uses)).try_for_each(output::line)
}

/// Gives a user the named rights, and chooses the directory that its machines mount.
async fn grant(session: &Session, map: &ClusterMap, name: String, rights: &RightArgs) -> Result<ClientGrant> {
    if Authority::check_name(&name)?.is_some() {
        return Err(Failure::Usage(format!("{name} is no name of a user: use letters, digits, `-` and `_`")));
    }
    if map.pgs.values().all(|pg| pg.members.is_empty()) {
        return Err(Failure::Local("the cluster stores nothing yet: `pando health` says what is missing".to_owned()));
    }
    let present = map.access.users.get(&name).map(|user| &user.rights);
    let dir = match (rights.paths.first(), present.map(|rights| Vec::from_iter(rights.keys())).as_deref()) {
        (Some(path), _) => path.to_str().map(|path| format!("/{}", path.trim_start_matches('/'))),
        (None, _) if rights.rw || rights.ro => Some("/".to_owned()),
        (None, Some(subtrees)) if subtrees.contains(&&ROOT_SUBTREE) => Some("/".to_owned()),
        (None, Some([only])) => String::from_utf8(map.path_of(**only)).ok(),
        _ => return Err(Failure::Usage(format!("name the directory that {name} mounts, like `--path / --rw`"))),
    };
    // The directory becomes a mount option.
    let dir = dir.filter(|dir| !dir.contains(|it: char| it == ',' || it.is_control())).ok_or_else(|| {
        let path = rights.paths.first().map_or_else(|| "its directory".to_owned(), |path| text_of(path));
        Failure::Usage(format!("the unit of a mount cannot show {path}: name a directory without a comma"))
    })?;
    match map.access.users.get(&name) {
        None => drop(user::set_rights(session, &name, false, rights).await?),
        Some(user) if user.role == Role::Client && has_exactly(map, user, rights) => {
            user::describe(session, &name).await?;
        }
        // All machines of a user have the same rights, so these would either be more than named, or change for the others.
        Some(_) => {
            return Err(Failure::Usage(format!(
                "the user {name} exists with other rights: choose another name, or leave the rights out to keep those \
                 that `pando user ls` shows"
            )));
        }
    }
    Ok(ClientGrant { user: name, dir })
}

/// True if the arguments name no rights, or exactly those of a user.
fn has_exactly(map: &ClusterMap, user: &User, args: &RightArgs) -> bool {
    let right = if args.rw { Right::Write } else { Right::Read };
    let root = Path::new("/");
    let paths = if args.paths.is_empty() { &[root.to_owned()][..] } else { &args.paths };
    let named = BTreeMap::from_iter(paths.iter().map(|path| (root.join(path), right)));
    let present = user.rights.iter().map(|(id, right)| (OsString::from_vec(map.path_of(*id)).into(), *right));
    let squash = user::squash_of(args).unwrap_or(Squash::None);
    !args.are_named() || named == BTreeMap::from_iter(present) && squash == user.squash
}

/// Makes a token, and sees to the signer. Also returns the command that starts the signer, if the user has to.
pub async fn open(machine: &Machine, mons: &[String], terms: Terms) -> Result<(Token, Vec<String>)> {
    let address = match machine.membership()?.and_then(|known| known.host) {
        Some(host) => host.address,
        None => plan::address_towards(address::parse_listen(&mons[0], MON_PORT).map_err(Failure::Usage)?)?,
    };
    let token = Token {
        is_for_client: terms.client.is_some(),
        secret: random_secret(),
        authority: machine.authority()?.fingerprint(),
        expires: now() + terms.valid_for.as_secs(),
        signer: SocketAddr::new(address, SIGNER_PORT),
    };
    let ledger = Ledger::open(machine)?;
    // A copy of the authority may have the tokens of another machine, at whose address this one cannot listen.
    for (id, _) in ledger.tokens(now())?.iter().filter(|(_, other)| other.signer != token.signer) {
        ledger.remove_token(id)?;
    }
    ledger.save_token(&OpenToken {
        digest: digest_of(&token.secret),
        expires: token.expires,
        uses: terms.uses,
        client: terms.client,
        signer: token.signer,
        mons: mons.to_vec(),
        joins: Vec::new(),
    })?;
    drop(ledger);
    // A signer may be exiting just now, so the start is repeated until one answers.
    let reach = || async {
        let Err(error) = protocol::connect(token.signer, token.authority).await else { return Ok(Vec::new()) };
        let commands = services::start(machine, vec![services::signer(machine)]).map_err(|failure| (false, failure))?;
        if commands.is_empty() {
            let text =
                format!("pando-join does not answer at {} ({error}): read `journalctl -u pando-join`", token.signer);
            return Err((token.expires > now(), Failure::Local(text)));
        }
        Ok(commands)
    };
    let commands = services::START.run(|(may_pass, _): &(bool, Failure)| *may_pass, reach).await;
    Ok((token.clone(), commands.map_err(|(_, failure)| failure)?))
}

/// Returns the lines that say what to do with a token.
pub fn instructions(token: &Token, uses: u32) -> [String; 2] {
    let (kind, flag) = if token.is_for_client { ("client", "--client /srv/pando") } else { ("host", "--disk /srv/a") };
    let machines = if uses == 1 { format!("the next {kind}") } else { format!("up to {uses} {kind}s") };
    [
        format!("Until {}, run this as root on {machines}, with its own directory:", time_text(token.expires)),
        format!("  pando join {token} {flag}"),
    ]
}

fn ls(session: &Session, machine: &Machine) -> Result<()> {
    let mut rows = Vec::new();
    for (id, token) in Ledger::open(machine)?.tokens(now())? {
        let used_by = Vec::from_iter(token.joins.iter().map(|join| join.name.as_str()));
        let (user, path) = token.client.as_ref().map(|grant| (&grant.user, &grant.dir)).unzip();
        if session.json {
            let expires = token.expires;
            let uses = token.uses;
            output::object(
                json!({"id": id, "expires": expires, "uses": uses, "used_by": used_by, "user": user, "path": path}),
            )?;
        }
        let role = user.zip(path).map_or_else(|| "host".to_owned(), |(user, path)| format!("client {user} ({path})"));
        rows.push(vec![
            id,
            role,
            time_text(token.expires),
            format!("{} of {}", used_by.len(), token.uses),
            used_by.join(", "),
        ]);
    }
    if session.json { Ok(()) } else { output::table(&["ID", "FOR", "EXPIRES", "USED", "BY"], &rows) }
}
