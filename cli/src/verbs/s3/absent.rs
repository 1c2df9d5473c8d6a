//! `pando s3` in a program without the cargo feature `s3`.

use std::net::SocketAddr;

use crate::args::s3::S3Command;
use crate::failure::{Failure, Result};
use crate::session::Session;

/// A gateway, which this program cannot have.
pub enum Running {}

pub async fn run(_session: &Session, _command: S3Command) -> Result<()> {
    Err(Failure::without_gateway())
}

impl Running {
    pub async fn beside_cluster(_session: &Session, _listen: SocketAddr, _is_trusted: bool) -> Result<Self> {
        Err(Failure::without_gateway())
    }

    pub fn to_json(&self) -> serde_json::Value {
        match *self {}
    }

    pub fn announce(&self) -> Result<()> {
        match *self {}
    }

    pub async fn stop(self) {
        match self {}
    }
}
