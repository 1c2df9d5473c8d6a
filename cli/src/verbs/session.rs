//! `pando session ls`. JSON: `id`, `description`, `since_epoch` (of the map in which the session began), `of_rank`,
//! `awaited_by` (ranks that wait until the session has reclaimed its open files), `identity` (null without a credential),
//! `address`, `host` (null unless that is the address of a host of the cluster).
//!
//! `pando session evict`. JSON: `id`, `map_epoch`.

use pando_proto::mon::SessionInfo;
use pando_proto::{ClientId, Rank};
use serde_json::json;

use crate::args::SessionCommand;
use crate::failure::Result;
use crate::output;
use crate::session::Session;

pub async fn run(session: &Session, command: SessionCommand) -> Result<()> {
    match command {
        SessionCommand::Ls => ls(session).await,
        SessionCommand::Evict { session: id } => {
            let epoch = session.admin()?.evict_session(ClientId(id)).await?;
            session.confirm(json!({"id": id, "map_epoch": epoch.0}))
        }
    }
}

async fn ls(session: &Session) -> Result<()> {
    let sessions = session.admin()?.list_sessions().await?;
    if session.json {
        return sessions.iter().try_for_each(|one| {
            output::object(json!({
                "id": one.client_id,
                "description": one.description,
                "since_epoch": one.since_epoch,
                "of_rank": one.of_rank,
                "awaited_by": one.awaited_by,
                "identity": Some(&one.identity).filter(|name| !name.is_empty()),
                "address": one.address,
                "host": Some(&one.host).filter(|name| !name.is_empty()),
            }))
        });
    }
    output::table(&["SESSION", "SINCE", "AWAITED BY", "HOST", "CLIENT"], &sessions.iter().map(row).collect::<Vec<_>>())
}

pub fn row(one: &SessionInfo) -> Vec<String> {
    let ranks: Vec<_> = one.awaited_by.iter().map(|rank| Rank(*rank).to_string()).collect();
    let identity = if one.identity.is_empty() || one.of_rank { String::new() } else { format!("{}: ", one.identity) };
    let host = match (one.host.as_str(), one.address.as_str()) {
        (_, "") => "-".to_owned(),
        (name, address) if name.is_empty() || name == address => address.to_owned(),
        (name, address) => format!("{name} ({address})"),
    };
    vec![
        ClientId(one.client_id).to_string(),
        format!("map {}", one.since_epoch),
        if ranks.is_empty() { "-".to_owned() } else { ranks.join(",") },
        output::shown(host.as_bytes()),
        output::shown((identity + &one.description).as_bytes()),
    ]
}
