//! Commands for the access list (R72, R74).

use std::sync::Arc;

use pando_proto::SubtreeId;
use pando_proto::access::{ANONYMOUS, Role, parse_serial};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::{self, SquashMode, TokenKey};
use pando_proto::rights::{Right, Squash, User};
use pando_proto::token::KEY_BYTES;

use super::{Applied, CHANGED, UNCHANGED, subtree};
use crate::command::{CommandError, RequireCredentials, Revoke};
use crate::map::ClusterMap;

/// Maximum number of rights of one user, and of the groups in its squash.
const MAX_RIGHTS: usize = 64;
const MAX_GROUPS: usize = 64;
/// Maximum number of users. Each daemon holds the whole list.
const MAX_USERS: usize = 10_000;
/// Maximum number of revoked names and certificates.
const MAX_REVOKED: usize = 20_000;

pub(super) fn require_credentials(map: &mut ClusterMap, command: &RequireCredentials) -> Applied {
    let Some(key) = command.token_key.as_ref().filter(|key| key.secret.len() == KEY_BYTES) else {
        return Err(CommandError::Invalid(format!("a key for tokens has {KEY_BYTES} bytes")));
    };
    if map.token_key.is_some() {
        return Ok(UNCHANGED);
    }
    begin_key(map, key);
    let was_secured = std::mem::replace(&mut Arc::make_mut(&mut map.access).is_secured, true);
    // R75: these sessions have not learned of a squash.
    if !was_secured && map.access.users.get(ANONYMOUS).is_some_and(|user| user.squash != Squash::None) {
        end_sessions_of(map, ANONYMOUS);
    }
    Ok(CHANGED)
}

fn begin_key(map: &mut ClusterMap, key: &TokenKey) {
    map.token_key = Some(TokenKey { secret: key.secret.clone(), since_epoch: map.next_epoch().0 });
}

pub(super) fn add_user(map: &mut ClusterMap, request: &mon::User) -> Applied {
    let name = &request.name;
    check_name(map, request)?;
    let before = map.access.users.get(name).cloned();
    let user = changed_user(map, before.as_deref(), request)?;
    if let Some(before) = before {
        if *before == user {
            return Ok(UNCHANGED);
        }
        // Leases and tokens of before would outlast the right, and clients learn their squash only at the start.
        let is_lowered = before.rights.iter().any(|(subtree, right)| map.right_of(&user, *subtree) < *right);
        if is_lowered || before.squash != user.squash {
            end_sessions_of(map, name);
        }
    }
    Arc::make_mut(&mut map.access).users.insert(name.clone(), Arc::new(user));
    Ok(CHANGED)
}

fn check_name(map: &ClusterMap, request: &mon::User) -> Result<(), CommandError> {
    let name = &request.name;
    if let Some(role) = Role::in_name(name).map_err(CommandError::Invalid)? {
        let text = format!("{name} has the role {role} by its name, and needs only `pando secure issue {name}`");
        return Err(CommandError::Invalid(text));
    }
    let in_use = |text: String| Err(CommandError::InUse(text));
    match map.access.users.get(name) {
        Some(user) if user.role == request.role() => Ok(()),
        Some(user) => in_use(format!("{name} is a {} already: choose another name", user.role)),
        None if map.access.revoked_names.contains(name) => in_use(format!("{name} was revoked: choose another name")),
        None if map.access.users.len() >= MAX_USERS => in_use(format!("there are {MAX_USERS} users: revoke some")),
        None => Ok(()),
    }
}

/// Returns a user after the changes of a request.
fn changed_user(map: &ClusterMap, before: Option<&User>, request: &mon::User) -> Result<User, CommandError> {
    let invalid = |text: &str| CommandError::Invalid(text.to_owned());
    let mut user = before.cloned().unwrap_or(User::without_rights(request.role()));
    if request.is_viewer {
        let is_plain = request.rights.is_empty() && request.squash.is_none();
        return if is_plain { Ok(user) } else { Err(invalid("a viewer uses no files: leave out rights and squash")) };
    }
    if before.is_none() && request.rights.is_empty() {
        user.rights.insert(ROOT_SUBTREE, Right::Write);
    }
    for right in &request.rights {
        match Right::from_proto(right.level()).ok_or_else(|| invalid("a right needs a level"))? {
            // A new user gets no right at all if the request takes back the one that it has given.
            Right::None if before.is_none() && (user.rights.is_empty() || !map.supports(crate::Feature::Snapshots)) => {
                return Err(unknown_user(&request.name));
            }
            Right::None => user.rights.remove(&SubtreeId(right.subtree)),
            level => user.rights.insert(subtree::find(map, right.subtree)?.0, level),
        };
    }
    if user.rights.len() > MAX_RIGHTS {
        return Err(invalid(&format!("a user has at most {MAX_RIGHTS} rights: name a directory above some of them")));
    }
    if let Some(squash) = &request.squash {
        let mode = SquashMode::try_from(squash.mode).map_err(|_| invalid("the mode of the squash is unknown"))?;
        if squash.groups.len() > MAX_GROUPS || mode == SquashMode::All && squash.uid == 0 {
            return Err(invalid(&format!("a squash needs another user than root, with at most {MAX_GROUPS} groups")));
        }
        user.squash = Squash::from_proto(squash);
    }
    Ok(user)
}

fn unknown_user(name: &str) -> CommandError {
    CommandError::Unknown(format!("user {name}: `pando user ls` lists them"))
}

pub(super) fn revoke(map: &mut ClusterMap, command: &Revoke) -> Applied {
    let applied = add_revocation(map, command)?;
    // R76: the holder knows the key if it is a daemon, and a serial number does not show that.
    let is_daemon = Role::in_name(&command.name).is_ok_and(|role| role.is_some_and(Role::is_daemon));
    let is_key_exposed = applied == CHANGED && map.token_key.is_some() && (is_daemon || command.name.is_empty());
    if let Some(key) = command.token_key.as_ref().filter(|_| is_key_exposed) {
        begin_key(map, key);
    }
    Ok(applied)
}

fn add_revocation(map: &mut ClusterMap, command: &Revoke) -> Applied {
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
        return Err(unknown_user(name));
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
    end_sessions_of(map, name);
    Ok(CHANGED)
}

fn end_sessions_of(map: &mut ClusterMap, name: &str) {
    // Before the cluster is secured, all sessions lack an identity, and stay allowed.
    let is_secured = map.access.is_secured;
    map.sessions.retain(|_, session| {
        let is_anonymous = session.identity.is_empty() && !session.is_of_rank() && is_secured;
        if name == ANONYMOUS { !is_anonymous } else { session.identity != name }
    });
    subtree::trim_lineage(map);
}

#[cfg(test)]
mod tests {
    use pando_proto::ClientId;

    use super::*;
    use crate::Session;

    fn key(byte: u8) -> Option<TokenKey> {
        Some(TokenKey { secret: vec![byte; KEY_BYTES].into(), since_epoch: 0 })
    }

    #[test]
    fn r75_sessions_of_before_end_if_anonymous_is_squashed_when_the_cluster_is_secured() {
        for (squash, sessions) in [(Squash::None, 1), (Squash::Root, 0)] {
            let mut map = ClusterMap { sessions: [(ClientId(1), Session::default())].into(), ..ClusterMap::default() };
            add_user(&mut map, &mon::User { squash: Some(squash.to_proto()), ..mon::User::client(ANONYMOUS) }).unwrap();
            require_credentials(&mut map, &RequireCredentials { token_key: key(1) }).unwrap();
            assert_eq!(map.sessions.len(), sessions);
        }
    }

    #[test]
    fn r76_the_revocation_of_a_daemon_or_a_serial_number_replaces_the_key_once() {
        let mut map = ClusterMap::default();
        require_credentials(&mut map, &RequireCredentials { token_key: key(1) }).unwrap();
        for (name, serial, offered, kept) in
            [("admin.a", "", 2, 1), ("osd.a", "", 3, 3), ("osd.a", "", 4, 3), ("", "f", 5, 5)]
        {
            revoke(&mut map, &Revoke { name: name.into(), serial: serial.into(), token_key: key(offered) }).unwrap();
            assert_eq!(map.token_key.as_ref().unwrap().secret[0], kept);
        }
    }
}
