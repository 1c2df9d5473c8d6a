//! `pando xattr`: extended attributes. JSON: `name`, and `value` for `get`.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pando_client::{Client, XattrMode};
use serde_json::json;

use crate::args::XattrCommand;
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// Linux accepts values up to this size.
const MAX_VALUE_BYTES: u64 = 64 << 10;

pub async fn run(session: &Session, client: &Client, command: &XattrCommand) -> Result<()> {
    match command {
        XattrCommand::Get { path, name, raw } => {
            let value = client.get_xattr(path, name.as_bytes()).await?;
            print_value(name.as_bytes(), &value, *raw, session.json)
        }
        XattrCommand::Set { path, name, value } => {
            let value = match value {
                Some(value) => value.as_bytes().to_vec(),
                None => read_value()?,
            };
            Ok(client.set_xattr(path, name.as_bytes(), value, XattrMode::Set).await?)
        }
        XattrCommand::List { path } => list(client, path, session.json).await,
        XattrCommand::Remove { path, name } => Ok(client.remove_xattr(path, name.as_bytes()).await?),
    }
}

fn print_value(name: &[u8], value: &[u8], raw: bool, json: bool) -> Result<()> {
    if json {
        let mut fields = output::named("name", name, json!({}));
        output::put_name(&mut fields, "value", value);
        return output::object(fields);
    }
    // Whoever may write a file chooses its values.
    if raw && !std::io::stdout().is_terminal() {
        return std::io::stdout().lock().write_all(value).map_err(|error| Failure::output(&error));
    }
    output::line(output::shown(value))
}

/// Reads a value from standard input. One byte too many is enough for the error of the cluster.
fn read_value() -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let read = std::io::stdin().lock().take(MAX_VALUE_BYTES + 1).read_to_end(&mut value);
    read.map_err(|error| Failure::local("standard input", &error))?;
    Ok(value)
}

async fn list(client: &Client, path: &Path, json: bool) -> Result<()> {
    for name in client.list_xattr(path).await? {
        if json {
            output::object(output::named("name", &name, json!({})))?;
        } else {
            output::line(output::shown(&name))?;
        }
    }
    Ok(())
}
