//! `pando s3 key`. As JSON, a key has `name`, `access_key`, `user`, and `credential` (the name of its identity, or null).
//! `add` also prints `secret_key`.

use pando_client::Caller;
use pando_rpc::tls::identity_in;
use pando_s3::{Key, KeyDirectory};
use serde_json::{Value, json};

use crate::args::s3::S3KeyCommand;
use crate::failure::{Failure, Failures, Result, print_note};
use crate::output;
use crate::session::Session;

pub fn run(session: &Session, dir: &KeyDirectory, command: S3KeyCommand) -> Result<()> {
    match command {
        S3KeyCommand::Add { name, with, as_user } => {
            let (uid, gid) = session.ids();
            let user = as_user.or(session.names_user.then(|| Caller { uid, gid, ..Caller::default() }));
            let earlier = dir.read(&name).map_err(Failure::Local)?;
            let is_new = earlier.is_none();
            let key = match (earlier, user) {
                (Some(key), user) => Key { user: user.unwrap_or(key.user), credential: with.or(key.credential), ..key },
                (None, Some(user)) => Key::generate(user, with),
                (None, None) => {
                    let cure = "pass --as-user UID:GID, or --as-user 0:0 if it may act as root";
                    return Err(Failure::Usage(format!("the new key {name:?} needs a user: {cure}")));
                }
            };
            let mut object = describe(&name, &key)?;
            dir.write(&name, &key).map_err(Failure::Local)?;
            if session.json {
                object["secret_key"] = key.secret_key.into();
                return output::object(object);
            }
            if !is_new {
                // AWS clients refuse a file that has a profile twice.
                print_note(&format!("the key {name} exists, and keeps its secret; --json prints that"), 0, 0);
                return Ok(());
            }
            let lines = [
                format!("[{name}]"),
                format!("aws_access_key_id = {}", key.access_key),
                format!("aws_secret_access_key = {}", key.secret_key),
            ];
            lines.iter().try_for_each(output::line)
        }
        S3KeyCommand::Ls => list(session, dir),
        S3KeyCommand::Rm { name } => dir.remove(&name).map_err(Failure::Local),
    }
}

fn describe(name: &str, key: &Key) -> Result<Value> {
    let credential = key.credential.as_deref().map(identity_in).transpose()?.map(|identity| identity.name.to_string());
    Ok(json!({ "name": name, "access_key": key.access_key, "user": key.user_text(), "credential": credential }))
}

fn list(session: &Session, dir: &KeyDirectory) -> Result<()> {
    let mut failures = Failures::default();
    let mut keys = Vec::new();
    for (name, key) in dir.read_all().map_err(Failure::Local)? {
        failures.note(key.map_err(Failure::Local).and_then(|key| describe(&name, &key)).map(|key| keys.push(key)))?;
    }
    if session.json {
        keys.into_iter().try_for_each(output::object)?;
    } else {
        let row = |key: &Value| {
            ["name", "access_key", "user", "credential"]
                .map(|field| key[field].as_str().unwrap_or("-").to_owned())
                .to_vec()
        };
        output::table(&["NAME", "ACCESS KEY", "USER", "CREDENTIAL"], &Vec::from_iter(keys.iter().map(row)))?;
    }
    failures.finish()
}
