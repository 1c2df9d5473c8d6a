//! `pando user add`. JSON: as `pando secure issue` if a credential was made, else `name`.
//!
//! `pando user ls`. JSON: `name` or `serial`, and `role` (`client`, `viewer` or `revoked`).
//!
//! `pando user revoke`. JSON: `map_epoch`.

use pando_proto::access::{ANONYMOUS, Role};
use pando_proto::mon::{RevokeRequest, User};
use pando_rpc::tls::Authority;
use serde_json::json;

use crate::args::{AuthorityArgs, UserCommand};
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::verbs::secure;

pub async fn run(session: &Session, command: UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add { name, viewer, authority } => {
            add(session, User { name, is_viewer: viewer }, &authority).await
        }
        UserCommand::Ls => ls(session).await,
        UserCommand::Revoke { name, serial } => revoke(session, name, serial).await,
    }
}

async fn add(session: &Session, user: User, args: &AuthorityArgs) -> Result<(), Failure> {
    let name = user.name.clone();
    let has_authority = name != ANONYMOUS && (args.dir.is_some() || Authority::exists_in(args.dir()));
    let authority = has_authority.then(|| Authority::open(args.dir())).transpose()?;
    session.admin()?.add_user(user).await?;
    let text = match authority {
        // A repeated command keeps the credential that the user may have already.
        Some(authority) if authority.path_of(&name).exists() => {
            let file = authority.path_of(&name);
            format!("{name} is a user. {} exists already; `pando secure issue {name}` replaces it.", file.display())
        }
        Some(authority) => return secure::print(&[args.issue(&authority, &name)?], session.json),
        None if name == ANONYMOUS => "Callers without a credential are admitted.".to_owned(),
        None => format!("{name} is a user. Make its credential where the authority is: `pando secure issue {name}`."),
    };
    output::line(if session.json { json!({"name": name}).to_string() } else { text })
}

async fn revoke(session: &Session, name: Option<String>, serial: Option<String>) -> Result<(), Failure> {
    let request = RevokeRequest { name: name.unwrap_or_default(), serial: serial.unwrap_or_default() };
    let epoch = session.admin()?.revoke(request.clone()).await?;
    if session.json {
        return output::line(json!({"map_epoch": epoch.0}).to_string());
    }
    let RevokeRequest { name, serial } = request;
    output::line(format!("{name}{serial} is refused from now on."))?;
    // The mons check only the names of users.
    if Role::in_name(&name) != Ok(None) {
        output::line("The cluster does not know whether such a credential exists: compare it with issued.txt.")?;
    }
    Ok(())
}

async fn ls(session: &Session) -> Result<(), Failure> {
    let list = session.admin()?.access_list().await?;
    let users = list.users.iter().map(|user| ("name", &user.name, user.role().to_string()));
    let names = list.revoked_names.iter().map(|name| ("name", name, "revoked".to_owned()));
    let serials = list.revoked_serials.iter().map(|serial| ("serial", serial, "revoked".to_owned()));
    let mut entries = users.chain(names).chain(serials);
    if session.json {
        return entries.try_for_each(|(key, value, role)| output::line(json!({key: value, "role": role}).to_string()));
    }
    let rows: Vec<_> = entries.map(|(_, value, role)| vec![output::shown(value.as_bytes()), role]).collect();
    output::table(&["NAME OR SERIAL", "ROLE"], &rows)
}
