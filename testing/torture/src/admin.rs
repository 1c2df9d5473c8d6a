//! The commands of an administrator during a run.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use loadgen_harness::leftovers::run_tool;
use serde_json::Value;

use super::status::admin_command;

/// The program `pando`.
#[derive(Clone)]
pub struct Admin(pub PathBuf);

impl Admin {
    pub fn run(&self, args: &[&str]) -> anyhow::Result<()> {
        run_tool(admin_command(&self.0).args(args)).map(drop).with_context(|| format!("pando {}", args.join(" ")))
    }

    pub fn output(&self, args: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = admin_command(&self.0).args(args).output()?;
        ensure!(output.status.success(), "pando {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Removes all snapshots of a directory. Those of jobs may end by themselves meanwhile.
    pub fn remove_snapshots(&self, dir: &str) -> anyhow::Result<()> {
        for snapshot in self.json_lines(&["snapshot", "ls", dir])? {
            let Some(name) = snapshot["name"].as_str() else { continue };
            self.run(&["snapshot", "rm", dir, name])
                .or_else(|error| snapshot["expires_ns"].as_i64().map(drop).ok_or(error))?;
        }
        Ok(())
    }

    pub fn json_lines(&self, args: &[&str]) -> anyhow::Result<Vec<Value>> {
        let lines = self.output(&[&["--json"], args].concat())?;
        Ok(serde_json::Deserializer::from_slice(&lines).into_iter().collect::<Result<_, _>>()?)
    }

    pub fn json(&self, args: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&self.output(&[&["--json"], args].concat())?)?)
    }
}
