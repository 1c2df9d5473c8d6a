//! `pando health`. JSON: `is_healthy`, `verdict` (one sentence), `problems` and `notes` (lists of sentences).

use pando_proto::Reason;
use pando_proto::mon::Health;
use serde_json::json;

use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// Exit code if something is wrong.
const UNHEALTHY: u8 = 1;

pub async fn run(session: &Session) -> Result<()> {
    let health = match session.admin()?.status().await {
        Ok(status) => status.health.unwrap_or_default(),
        Err(error) => {
            let problem = format!("the mons at {} give no status: {}", session.mons(), error.message);
            // A refused credential says nothing about the cluster.
            let state = if error.reason == Reason::InvalidRequest { "Unknown" } else { "Not healthy" };
            Health { verdict: format!("{state}: {problem}."), problems: vec![problem], ..Health::default() }
        }
    };
    output::line(if session.json { json!(health).to_string() } else { health.verdict })?;
    if health.is_healthy { Ok(()) } else { Err(Failure::Printed(UNHEALTHY)) }
}
