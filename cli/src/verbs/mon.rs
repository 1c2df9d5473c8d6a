//! `pando mon add|rm|replace`. JSON: `mon`, `map_epoch`.

use pando_grammar::address::{self, MON_PORT};
use pando_mon_client::AdminClient;
use serde_json::json;

use crate::args::MonCommand;
use crate::failure::{Failure, Result};
use crate::session::Session;

pub async fn run(session: &Session, command: MonCommand) -> Result<()> {
    let admin = session.admin()?;
    let (mon, epoch, text) = match command {
        MonCommand::Add { mon, address } => {
            let address = address::parse(&address, MON_PORT).map_err(Failure::Usage)?;
            let epoch = admin.add_mon(mon, &address).await.map_err(|error| Failure::from(error).by_state())?;
            (mon, epoch, start_advice(&admin, mon, &address).await?)
        }
        MonCommand::Rm { mon } => {
            let epoch = admin.remove_mon(mon).await.map_err(|error| Failure::from(error).by_state())?;
            (mon, epoch, format!("mon {mon} is not in the cluster any more: stop it, and remove its data directory"))
        }
        MonCommand::Replace { mon } => {
            let text =
                format!("mon {mon} joins as soon as it runs with an empty data directory; `pando status` says when");
            (mon, admin.replace_mon(mon).await?, text)
        }
    };
    session.report(json!({"mon": mon, "map_epoch": epoch.0}), text)
}

/// Returns the command line that starts an added mon.
async fn start_advice(admin: &AdminClient, mon: u64, address: &str) -> Result<String> {
    let mons = admin.status().await?.mons;
    let peers: Vec<String> = mons.iter().map(|peer| format!("--peer {}={}", peer.id, peer.address)).collect();
    let port = address.rsplit(':').next().unwrap_or_default();
    let listen =
        address.parse::<std::net::SocketAddr>().map_or_else(|_| format!("0.0.0.0:{port}"), |at| at.to_string());
    Ok(format!(
        "mon {mon} joins when it starts with an empty data directory:\n  pando-mon --id {mon} --listen {listen} --data-dir DIR {}\n\
         Add --credential or --trusted-network if the other mons have it.",
        peers.join(" ")
    ))
}
