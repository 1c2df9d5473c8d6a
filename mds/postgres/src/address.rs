//! [`Address`]: one server of a URL, with its password and TLS.

use std::net::IpAddr;
use std::time::Duration;

use pando_proto::{Error, Reason, Result};
use pando_rpc::resolver::{connect_to_any, resolve};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode as Encryption};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::url::{SslMode, Url};

const DEFAULT_PORT: u16 = 5432;
/// Interval of TCP keepalives. They end a connection that a firewall has dropped, while a commit waits on it.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 3;

/// One server of a URL.
#[derive(Clone)]
pub(crate) struct Address {
    /// `host:port`, for messages.
    pub name: String,
    pub config: Config,
    pub tls: MakeRustlsConnect,
    /// The second choice of `sslmode=prefer` or `allow`, for a server that refuses the first one.
    pub fallback: Option<Encryption>,
    pub connect_timeout: Duration,
}

impl Address {
    /// Replaces the name of the host by one of its addresses that accepts connections. The library would look the name
    /// up for each connection, and wait for a silent address.
    pub async fn resolve(&mut self, limit: Duration) -> Result<()> {
        let ([Host::Tcp(host)], [port]) = (self.config.get_hosts(), self.config.get_ports()) else { return Ok(()) };
        if host.parse::<IpAddr>().is_ok() || !self.config.get_hostaddrs().is_empty() {
            return Ok(());
        }
        let finding = async { connect_to_any(resolve(&format!("{host}:{port}")).await?).await?.peer_addr() };
        let found = tokio::time::timeout(limit, finding).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let unreachable = |error| Error::new(Reason::Unavailable, format!("{error}: check the server and the network"));
        self.config.hostaddr(found.map_err(unreachable)?.ip());
        Ok(())
    }
}

/// Returns the servers of a URL. Passwords and certificates are read now, so that new ones need no restart.
pub(crate) fn all_of(url: &Url) -> Result<Vec<Address>> {
    let all = &url.config;
    let tls = crate::tls::connector(url)?;
    let address = |(index, host): (usize, &Host)| {
        let (host, is_socket) = match host {
            Host::Tcp(name) => (name.clone(), name.starts_with('/')),
            Host::Unix(path) => (path.display().to_string(), true),
        };
        let is_socket = is_socket && all.get_hostaddrs().is_empty();
        let (encryption, fallback) = match url.ssl_mode {
            _ if is_socket => (Encryption::Disable, None),
            SslMode::Disable => (Encryption::Disable, None),
            SslMode::Allow => (Encryption::Disable, Some(Encryption::Require)),
            SslMode::Prefer => (Encryption::Prefer, Some(Encryption::Disable)),
            SslMode::VerifyCa | SslMode::VerifyFull => (Encryption::Require, None),
        };
        let port = all.get_ports().get(index).or(all.get_ports().first()).copied().unwrap_or(DEFAULT_PORT);
        let mut config = Config::new();
        config.host(&host).port(port).user(&url.user).dbname(&url.database);
        config.application_name(all.get_application_name().unwrap_or("pando"));
        config.ssl_mode(encryption).channel_binding(all.get_channel_binding());
        config
            .keepalives_idle(KEEPALIVE_INTERVAL)
            .keepalives_interval(KEEPALIVE_INTERVAL)
            .keepalives_retries(KEEPALIVE_RETRIES);
        if let Some(options) = all.get_options() {
            config.options(options);
        }
        if let Some(ip) = all.get_hostaddrs().get(index) {
            config.hostaddr(*ip);
        }
        let find =
            |host| crate::password::find(url.file("passfile"), [host, &port.to_string(), &url.database, &url.user]);
        let password = find(&host).or_else(|| is_socket.then(|| find("localhost"))?);
        // Without any password, the library would fail with an error that cannot be told from a lost connection.
        config.password(password.unwrap_or_default());
        Address {
            name: format!("{host}:{port}"),
            config,
            tls: tls.clone(),
            fallback,
            connect_timeout: url.connect_timeout,
        }
    };
    Ok(all.get_hosts().iter().enumerate().map(address).collect())
}

/// Returns the text of an error with its cause, which the library leaves out.
pub(crate) fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_several_servers() {
        let url = Url::parse("postgres://u@a,b:6000/d?sslmode=disable").unwrap();
        let names: Vec<_> = all_of(&url).unwrap().into_iter().map(|address| address.name).collect();
        assert_eq!(names, ["a:5432", "b:6000"]);
    }
}
