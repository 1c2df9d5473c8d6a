//! Addresses of the servers in a URL, with their passwords and TLS.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use pando_proto::{Error, Reason};
use pando_rpc::resolver::{connect_to_any, resolve};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;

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
}

impl Address {
    /// Replaces the name of the host by one of its addresses that accepts connections. The library would look the name
    /// up for each connection, and wait for a silent address.
    pub async fn resolve(&mut self, limit: Duration) -> Result<(), Error> {
        let ([Host::Tcp(host)], [port]) = (self.config.get_hosts(), self.config.get_ports()) else { return Ok(()) };
        if host.parse::<IpAddr>().is_ok() {
            return Ok(());
        }
        let finding = async { connect_to_any(resolve(&format!("{host}:{port}")).await?).await?.peer_addr() };
        let found = tokio::time::timeout(limit, finding).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let unreachable = |error| Error::new(Reason::Unavailable, format!("{error}: check the server and the network"));
        self.config.hostaddr(found.map_err(unreachable)?.ip());
        Ok(())
    }
}

/// Returns the servers of a URL. The passwords are read now, so that a new password needs no restart.
pub(crate) fn parse(url: &str) -> Result<Vec<Address>, Error> {
    let invalid = |cause: &str| {
        Error::new(Reason::InvalidRequest, format!("{cause}: write postgres://USER@HOST[:PORT]/DATABASE"))
    };
    // The library knows only `require`, which always verifies the certificate.
    let all: Config =
        url.replace("sslmode=verify-full", "sslmode=require").parse().map_err(|error| invalid(&describe(&error)))?;
    let (Some(user), Some(database), [_, ..]) = (all.get_user(), all.get_dbname(), all.get_hosts()) else {
        return Err(invalid("the URL lacks the user, the host or the database"));
    };
    if url.contains("sslmode=prefer") {
        return Err(Error::new(Reason::InvalidRequest, "choose sslmode=require or sslmode=disable"));
    }
    let ssl_mode = if all.get_ssl_mode() == SslMode::Require { SslMode::Require } else { SslMode::Disable };
    let tls = tls(ssl_mode)?;
    let address = |(index, host): (usize, &Host)| {
        let host = match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        };
        let port = all.get_ports().get(index).or(all.get_ports().first()).copied().unwrap_or(DEFAULT_PORT);
        let mut config = Config::new();
        config.host(&host).port(port).user(user).dbname(database).application_name("pando");
        config.ssl_mode(ssl_mode).channel_binding(all.get_channel_binding());
        config
            .keepalives_idle(KEEPALIVE_INTERVAL)
            .keepalives_interval(KEEPALIVE_INTERVAL)
            .keepalives_retries(KEEPALIVE_RETRIES);
        if let Some(options) = all.get_options() {
            config.options(options);
        }
        // Without any password, the library would fail with an error that cannot be told from a lost connection.
        config.password(password([&host, &port.to_string(), database, user]).unwrap_or_default());
        Address { name: format!("{host}:{port}"), config, tls: tls.clone() }
    };
    Ok(all.get_hosts().iter().enumerate().map(address).collect())
}

fn tls(mode: SslMode) -> Result<MakeRustlsConnect, Error> {
    // The error means that the process has a provider already.
    #[allow(deprecated, reason = "aws-lc, which has post-quantum algorithms, adds minutes to a build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    if mode == SslMode::Disable {
        #[allow(deprecated, reason = "this configuration makes no connection")]
        let unused = rustls::ClientConfig::builder().with_root_certificates(rustls::RootCertStore::empty());
        return Ok(MakeRustlsConnect::new(unused.with_no_client_auth()));
    }
    let missing =
        |_| Error::new(Reason::Storage, "this machine has no root certificates: name a file in $SSL_CERT_FILE");
    Ok(MakeRustlsConnect::with_native_certs().map_err(missing)?.0)
}

/// Returns the password for (host, port, database, user) from the places where libpq looks.
fn password(wanted: [&str; 4]) -> Option<String> {
    std::env::var("PGPASSWORD").ok().or_else(|| {
        let named = std::env::var_os("PGPASSFILE").map(PathBuf::from);
        let file = named.or_else(|| Some(std::env::home_dir()?.join(".pgpass")))?;
        std::fs::read_to_string(file).ok()?.lines().find_map(|line| password_in_line(line, wanted))
    })
}

/// Reads a line `host:port:database:user:password`. `*` matches anything, and a backslash escapes the next character.
fn password_in_line(line: &str, wanted: [&str; 4]) -> Option<String> {
    let (mut fields, mut characters) = (vec![String::new()], line.chars());
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(String::new()),
            '\\' => fields.last_mut()?.extend(characters.next()),
            other => fields.last_mut()?.push(other),
        }
    }
    let matches = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
    fields.into_iter().nth(wanted.len()).filter(|_| matches)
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
    fn a_password_line_has_wildcards_and_escapes() {
        let find = |line| password_in_line(line, ["db", "5432", "files", "pando"]);
        assert_eq!(find(r"db:*:files:pando:a\:b\\c").as_deref(), Some(r"a:b\c"));
        assert_eq!([find("other:*:*:*:x"), find("#db:*:*:*:x"), find("*:*:*:*"), find("")], [None, None, None, None]);
    }

    #[test]
    fn a_url_names_several_servers() {
        let names: Vec<_> = parse("postgres://u@a,b:6000/d").unwrap().into_iter().map(|address| address.name).collect();
        assert_eq!(names, ["a:5432", "b:6000"]);
        assert!(parse("postgres://a/d").is_err() && parse("postgres://u@a/d?x=1").is_err());
    }
}
