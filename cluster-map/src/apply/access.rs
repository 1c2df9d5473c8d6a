//! Commands for the access list (R72).

use std::sync::Arc;

use pando_proto::access::{ANONYMOUS, Role, parse_serial};
use pando_proto::mon::{RevokeRequest, User};

use super::{Applied, CHANGED, UNCHANGED, subtree};
use crate::command::CommandError;
use crate::map::ClusterMap;

/// Maximum number of users. Each daemon holds the whole list.
const MAX_USERS: usize = 10_000;
/// Maximum number of revoked names and certificates.
const MAX_REVOKED: usize = 20_000;

pub(super) fn require_credentials(map: &mut ClusterMap) -> Applied {
    if map.access.is_secured {
        return Ok(UNCHANGED);
    }
    Arc::make_mut(&mut map.access).is_secured = true;
    Ok(CHANGED)
}

pub(super) fn add_user(map: &mut ClusterMap, user: &User) -> Applied {
    let name = &user.name;
    if let Some(role) = Role::in_name(name).map_err(CommandError::Invalid)? {
        let text = format!("{name} has the role {role} by its name, and needs only `pando secure issue {name}`");
        return Err(CommandError::Invalid(text));
    }
    let in_use = |text: String| Err(CommandError::InUse(text));
    match map.access.users.get(name) {
        Some(role) if *role == user.role() => Ok(UNCHANGED),
        Some(role) => in_use(format!("{name} is a {role} already: choose another name")),
        None if map.access.revoked_names.contains(name) => in_use(format!("{name} was revoked: choose another name")),
        None if map.access.users.len() >= MAX_USERS => in_use(format!("there are {MAX_USERS} users: revoke some")),
        None => {
            Arc::make_mut(&mut map.access).users.insert(name.clone(), user.role());
            Ok(CHANGED)
        }
    }
}

pub(super) fn revoke(map: &mut ClusterMap, command: &RevokeRequest) -> Applied {
    match (command.name.as_str(), command.serial.as_str()) {
        ("", serial) => {
            let serial = parse_serial(serial).map_err(CommandError::Invalid)?;
            if map.access.revoked_serials.contains(&serial) {
                return Ok(UNCHANGED);
            }
            check_room(map)?;
            Arc::make_mut(&mut map.access).revoked_serials.insert(serial);
            Ok(CHANGED)
        }
        (name, "") => revoke_name(map, name),
        _ => Err(CommandError::Invalid("revoke either a name or a serial number".to_owned())),
    }
}

fn check_room(map: &ClusterMap) -> Result<(), CommandError> {
    if map.access.revoked_names.len() + map.access.revoked_serials.len() < MAX_REVOKED {
        return Ok(());
    }
    Err(CommandError::InUse(format!("{MAX_REVOKED} credentials are revoked: change to a new authority instead")))
}

fn revoke_name(map: &mut ClusterMap, name: &str) -> Applied {
    if map.access.revoked_names.contains(name) {
        return Ok(UNCHANGED);
    }
    let role = Role::in_name(name).map_err(CommandError::Invalid)?;
    // A typing error must not look like a revocation.
    if role.is_none() && !map.access.users.contains_key(name) {
        return Err(CommandError::Unknown(format!("user {name}: `pando user ls` lists them")));
    }
    // The group could lose its majority for good.
    if let Some(id) = map.mons.keys().find(|id| format!("mon.{id}") == name) {
        let text =
            format!("{name} is a member of the group: run `pando mon rm {id}` first, or revoke its serial number");
        return Err(CommandError::InUse(text));
    }
    check_room(map)?;
    let access = Arc::make_mut(&mut map.access);
    access.users.remove(name);
    access.revoked_names.insert(name.to_owned());
    // Before the cluster is secured, all sessions lack an identity, and stay allowed.
    let is_secured = access.is_secured;
    map.sessions.retain(|_, session| {
        let is_anonymous = session.identity.is_empty() && !session.is_of_rank() && is_secured;
        if name == ANONYMOUS { !is_anonymous } else { session.identity != name }
    });
    subtree::trim_lineage(map);
    Ok(CHANGED)
}
