//! `pando user add`. JSON: as `pando secure issue` if a credential was issued, else `name`.
//!
//! `pando user withdraw`. JSON: `name`.
//!
//! `pando user ls`. JSON: `name` or `serial`, and `role` (`client`, `viewer` or `revoked`). A client also has `acts_as`,
//! and `rights`, each with `subtree`, `path` and `right` (`ro` or `rw`).
//!
//! `pando user revoke`. JSON: `map_epoch`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use pando_client::Client;
use pando_cluster_map::ClusterMap;
use pando_proto::access::{ANONYMOUS, Role};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::{self, RevokeRequest};
use pando_proto::rights::{Right, Squash, User};
use pando_proto::{Epoch, Errno, Error, Ino, Reason, SubtreeId};
use pando_rpc::tls::Authority;
use serde_json::{Value, json};

use crate::args::{AuthorityArgs, RightArgs, SubtreeName, UserCommand};
use crate::failure::{Failure, Result};
use crate::session::{Session, finish};
use crate::verbs::secure;
use crate::{output, subtrees};

/// The paths of subtrees.
type Paths = BTreeMap<SubtreeId, Vec<u8>>;

pub async fn run(session: &Session, command: UserCommand) -> Result<()> {
    match command {
        UserCommand::Add { name, viewer, rights, authority } => add(session, name, viewer, &rights, &authority).await,
        UserCommand::Withdraw { name, paths } => withdraw(session, name, &paths).await,
        UserCommand::Ls => ls(session).await,
        UserCommand::Revoke { name, serial } => revoke(session, name, serial).await,
    }
}

async fn add(session: &Session, name: String, is_viewer: bool, rights: &RightArgs, args: &AuthorityArgs) -> Result<()> {
    let authority = if name == ANONYMOUS { None } else { find_authority(session, args)? };
    let is_known = set_rights(session, &name, is_viewer, rights).await?;
    let text = match authority {
        // A repeated command keeps the credential that the user may have already.
        Some(authority) if authority.path_of(&name).exists() => {
            format!("{} exists already; `pando secure issue {name}` replaces it.", authority.path_of(&name).display())
        }
        Some(authority) => return secure::print(&[args.issue(&authority, &name)?], session.json),
        None if name == ANONYMOUS => "Callers without a credential are admitted.".to_owned(),
        None if is_known && !session.json => return Ok(()),
        None => format!("Make its credential where the authority is: `pando secure issue {name}`."),
    };
    output::line(if session.json { json!({"name": name}).to_string() } else { text })
}

/// Adds a user or changes its rights, and prints them. Returns true if the user has existed before.
pub async fn set_rights(session: &Session, name: &str, is_viewer: bool, rights: &RightArgs) -> Result<bool> {
    // A wrong name must not leave subtrees behind.
    Role::in_name(name).map_err(|cause| Error::new(Reason::InvalidRequest, cause))?;
    let before = find(session, name).await?;
    let squash = squash_of(rights).map(|squash| squash.to_proto());
    let rights = rights_of(session, rights, before.as_ref()).await?;
    let mut user = mon::User { name: name.to_owned(), is_viewer, rights, squash };
    if before.is_none() {
        // The running mounts of a cluster that is about to be secured would lose their files.
        if name == ANONYMOUS && !is_viewer && user.rights.is_empty() {
            let text = "name what callers without a credential may use: `--path / --rw` opens all files to them";
            return Err(Failure::Usage(text.to_owned()));
        }
        // A mon of the previous release would grant `/`.
        user = user.for_new_user();
    }
    change(session, user).await?;
    Ok(before.is_some())
}

/// Opens the authority in the named or the default directory, or else beside the credential in use, as `pando up` has it.
fn find_authority(session: &Session, args: &AuthorityArgs) -> Result<Option<Authority>> {
    let beside = session.credential.as_deref().and_then(Path::parent);
    let found = [Some(args.dir()), beside].into_iter().flatten().find(|dir| Authority::exists_in(dir));
    Ok(args.dir.as_deref().or(found).map(Authority::open).transpose()?)
}

pub fn squash_of(args: &RightArgs) -> Option<Squash> {
    match &args.as_user {
        Some(user) => Some(Squash::All(user.clone().into())),
        None if args.root_squash => Some(Squash::Root),
        None => args.no_squash.then_some(Squash::None),
    }
}

/// Makes the directories of the arguments subtrees, and returns the rights to them.
pub async fn rights_of(session: &Session, args: &RightArgs, before: Option<&User>) -> Result<Vec<mon::DirectoryRight>> {
    let right_before = |subtree| before.and_then(|user| user.rights.get(&subtree).copied());
    let right = if args.rw { Right::Write } else { Right::Read };
    let mut rights = Vec::new();
    if args.paths.is_empty() && (args.rw || args.ro) {
        // The administrator may mean the directories that the user has.
        if before.is_some() && right_before(ROOT_SUBTREE).is_none() {
            return Err(Failure::Usage(
                "this user exists already: name the directory with --path, or / for all".into(),
            ));
        }
        rights.push(right.to(ROOT_SUBTREE));
    }
    let mut directories = Vec::new();
    for path in &args.paths {
        directories.push(check_directory(session, path).await?);
    }
    for (path, directory) in args.paths.iter().zip(directories) {
        let subtree = match subtrees::resolve(session, &SubtreeName::Path(path.clone())).await {
            Ok(subtree) => subtree,
            Err(_) => subtrees::split(session, path).await?.0,
        };
        // A user may have put a symlink into the path since the check.
        let map = session.mon()?.get_map(Epoch(0)).await?;
        if map.subtrees.get(&subtree).is_none_or(|found| found.root != directory) {
            return Err(Failure::from(replaced()).at(path));
        }
        let kept = right_before(subtree).filter(|_| !args.rw && !args.ro);
        rights.push(kept.unwrap_or(right).to(subtree));
    }
    Ok(rights)
}

/// Returns the inode of the directory for a right.
async fn check_directory(session: &Session, path: &Path) -> Result<Ino> {
    let client = session.client().await?;
    let checked = walk_without_links(&client, path).await;
    finish(client, checked).await.map_err(|failure| failure.at(path))
}

/// Follows no symlink, because a user who may write there could point it to the directory of another user.
pub async fn walk_without_links(client: &Client, path: &Path) -> Result<Ino> {
    let refuse = |errno, text: &str| Failure::from(Error::explained(errno, text.to_owned()));
    let mut walked = PathBuf::from("/");
    let mut inodes = vec![Ino::ROOT];
    for component in path.components() {
        if component == Component::ParentDir && walked.pop() {
            inodes.pop();
        }
        let Component::Normal(name) = component else { continue };
        walked.push(name);
        let found = client.symlink_metadata(&walked).await.map_err(|error| match error.errno() {
            Errno::ENOENT => refuse(Errno::ENOENT, "does not exist: create it with `pando mkdir`"),
            _ => error.into(),
        })?;
        if found.is_symlink() {
            let link = output::shown(walked.as_os_str().as_encoded_bytes());
            let text = format!("{link} is a symlink, which a user may have made: name the directory itself");
            return Err(refuse(Errno::ELOOP, &text));
        }
        found.is_dir().ok_or_else(|| refuse(Errno::ENOTDIR, "is no directory: name its parent"))?;
        if found.is_in_snapshot() {
            return Err(subtrees::in_snapshot());
        }
        if inodes.last() != Some(&Ino(found.as_proto().parent)) {
            return Err(replaced().into());
        }
        inodes.push(Ino(found.ino()));
    }
    Ok(inodes.pop().unwrap_or(Ino::ROOT))
}

fn replaced() -> Error {
    Error::explained(Errno::ESTALE, "was replaced just now: check it, and try again".to_owned())
}

async fn withdraw(session: &Session, name: String, places: &[SubtreeName]) -> Result<()> {
    let unknown = |text: String| Failure::from(Error::new(Reason::UnknownId, format!("{text}: see `pando user ls`")));
    let user = find(session, &name).await?.ok_or_else(|| unknown(format!("there is no user {name}")))?;
    let mut rights = Vec::new();
    for place in places {
        let subtree = match subtrees::resolve(session, place).await {
            Ok(subtree) => Some(subtree),
            Err(Failure::Operation(error, _) | Failure::Refused(error, _)) if error.reason == Reason::UnknownId => None,
            Err(failure) => return Err(failure),
        };
        let named = subtree.filter(|subtree| user.rights.contains_key(subtree));
        rights.push(Right::None.to(named.ok_or_else(|| unknown(format!("no right of {name} names this directory")))?));
    }
    change(session, mon::User { rights, ..mon::User::client(&name) }).await?;
    session.confirm(json!({"name": name}))
}

async fn find(session: &Session, name: &str) -> Result<Option<User>> {
    let list = session.admin()?.access_list().await?;
    Ok(list.users.iter().find(|user| user.name == name).map(User::from_proto))
}

async fn paths(session: &Session) -> Result<Paths> {
    let subtrees = session.admin()?.list_subtrees().await?;
    Ok(subtrees.into_iter().map(|subtree| (SubtreeId(subtree.id), subtree.path_hint.to_vec())).collect())
}

/// Adds or changes a user, and prints the outcome.
async fn change(session: &Session, user: mon::User) -> Result<()> {
    let name = user.name.clone();
    let mons = session.mon()?;
    let before = mons.get_map(Epoch(0)).await?;
    let after = mons.get_map(mons.admin().add_user(user).await?).await?;
    let has_sessions = |map: &ClusterMap| map.sessions.values().any(|session| session.identity == name);
    describe(session, &name).await?;
    if has_sessions(&before) && !has_sessions(&after) && !session.json {
        output::line("Its sessions were closed. Its mounts start new ones, and lose what they had not synced.")?;
    }
    Ok(())
}

/// Prints all that a user may do now. Earlier commands may have given it more than the last one.
pub async fn describe(session: &Session, name: &str) -> Result<()> {
    match find(session, name).await? {
        Some(user) if !session.json && user.role == Role::Client => {
            let rights = rights_text(&user, &paths(session).await?);
            output::line(format!("{name} is a user. It may use {rights}, acting as {}.", user.squash))?;
            if user.rights.is_empty() {
                output::line(format!("`pando user add {name} --path DIR --rw` grants a directory."))?;
            }
            Ok(())
        }
        _ if session.json => Ok(()),
        _ => output::line(format!("{name} is a user. It may see the state of the cluster.")),
    }
}

fn right_text(right: Right) -> &'static str {
    if right == Right::Write { "rw" } else { "ro" }
}

fn rights_text(user: &User, paths: &Paths) -> String {
    let text = |(subtree, right): (&SubtreeId, &Right)| {
        let path = paths.get(subtree).map_or_else(|| subtree.to_string(), |path| output::shown(path));
        format!("{path} ({})", right_text(*right))
    };
    let texts: Vec<_> = user.rights.iter().map(text).collect();
    if texts.is_empty() { "nothing".to_owned() } else { texts.join(", ") }
}

async fn revoke(session: &Session, name: Option<String>, serial: Option<String>) -> Result<()> {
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

async fn ls(session: &Session) -> Result<()> {
    let list = session.admin()?.access_list().await?;
    let paths = paths(session).await?;
    let users = list.users.iter().map(|user| (&user.name, User::from_proto(user)));
    let names = list.revoked_names.iter().map(|name| ("name", name));
    let revoked = names.chain(list.revoked_serials.iter().map(|serial| ("serial", serial)));
    if session.json {
        let users = users.map(|(name, user)| user_object(name, &user, &paths));
        let mut objects = users.chain(revoked.map(|(key, value)| json!({key: value, "role": "revoked"})));
        return objects.try_for_each(|object| output::line(object.to_string()));
    }
    let row = |name: &str, role: String, rest: [String; 2]| [[output::shown(name.as_bytes()), role], rest].concat();
    let users = users.map(|(name, user)| match user.role {
        Role::Client => row(name, user.role.to_string(), [user.squash.to_string(), rights_text(&user, &paths)]),
        role => row(name, role.to_string(), Default::default()),
    });
    let rows: Vec<_> =
        users.chain(revoked.map(|(_, value)| row(value, "revoked".into(), Default::default()))).collect();
    output::table(&["NAME OR SERIAL", "ROLE", "ACTS AS", "RIGHTS"], &rows)
}

fn user_object(name: &str, user: &User, paths: &Paths) -> Value {
    let mut object = json!({"name": name, "role": user.role.to_string()});
    let right_object = |(subtree, right): (&SubtreeId, &Right)| {
        let path = paths.get(subtree).map_or(&[][..], Vec::as_slice);
        output::named("path", path, json!({"subtree": subtree.0, "right": right_text(*right)}))
    };
    if user.role == Role::Client {
        object["acts_as"] = user.squash.to_string().into();
        object["rights"] = user.rights.iter().map(right_object).collect();
    }
    object
}
