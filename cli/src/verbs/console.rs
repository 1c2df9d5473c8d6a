//! `pando console`. JSON: `url`, `expires` (the ticket's expiry in seconds since 1970, or null without a ticket).

use std::time::Duration;

use pando_mon_client::MonClient;
use pando_proto::mon::OpenConsoleResponse;
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// Time for the answer of each further mon.
const OTHER_MON_LIMIT: Duration = Duration::from_secs(2);

pub async fn run(session: &Session) -> Result<()> {
    let console = find(session).await?;
    let expires = (!console.ticket.is_empty()).then_some(console.expires);
    if session.json {
        return output::line(json!({"url": url(&console), "expires": expires}).to_string());
    }
    if let Some(expires) = expires {
        let end = output::time_text((expires as i64).saturating_mul(1_000_000_000));
        pando_rpc::complain!("pando: whoever has this address can use the console in your name, until {end} UTC");
    }
    output::line(url(&console))
}

/// Returns the console of the first mon that has one.
pub async fn find(session: &Session) -> Result<OpenConsoleResponse> {
    let first = session.admin()?.open_console().await?;
    if !first.url.is_empty() {
        return Ok(first);
    }
    for address in first.other_mons {
        let mon = MonClient::new(session.net()?, vec![address])?.with_limit(OTHER_MON_LIMIT);
        if let Ok(console) = mon.admin().open_console().await
            && !console.url.is_empty()
        {
            return Ok(console);
        }
    }
    Err(Failure::Local("no running mon serves the console: start one with --http HOST[:PORT]".to_owned()))
}

/// Returns the address with the ticket. A browser sends no fragment, so no log of a proxy gets the ticket.
pub fn url(console: &OpenConsoleResponse) -> String {
    match console.ticket.as_str() {
        "" => console.url.clone(),
        ticket => format!("{}#ticket={ticket}", console.url),
    }
}
