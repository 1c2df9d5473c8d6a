//! [`Url`]: the URL of a database and the variables `PG*`, with the meaning that they have for libpq.
//!
//! No parameter is dropped silently. One that Pando does not follow gets a warning, or an error if it asks for security.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use pando_proto::{Error, Reason, Result};
use percent_encoding::percent_decode_str;
use tokio_postgres::Config;

use crate::address::describe;

const DEFAULT_CONNECTIONS: usize = 13;
/// One connection each for the state, commits and reads.
const MIN_CONNECTIONS: usize = 3;
const MAX_CONNECTIONS: usize = 256;
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Treatment of a parameter.
#[derive(Clone, Copy)]
enum Support {
    /// Pando follows the parameter.
    Own,
    /// The client library reads the parameter.
    Library,
    /// Only these values describe what Pando does. Others get a warning.
    Warned(&'static [&'static str]),
    /// Only these values describe what Pando does. Others ask for security that it cannot give.
    Refused(&'static [&'static str]),
}

/// The parameters of libpq 18 and of Pando, each with the variable that gives its default.
const PARAMETERS: &[(&str, &str, Support)] = &[
    ("host", "", Support::Library),
    ("hostaddr", "", Support::Library),
    ("port", "", Support::Library),
    ("dbname", "", Support::Library),
    ("options", "", Support::Library),
    ("user", "", Support::Library),
    ("application_name", "PGAPPNAME", Support::Library),
    ("channel_binding", "PGCHANNELBINDING", Support::Library),
    ("connect_timeout", "PGCONNECT_TIMEOUT", Support::Own),
    ("passfile", "PGPASSFILE", Support::Own),
    ("sslmode", "PGSSLMODE", Support::Own),
    ("requiressl", "PGREQUIRESSL", Support::Own),
    ("sslrootcert", "PGSSLROOTCERT", Support::Own),
    ("sslcert", "PGSSLCERT", Support::Own),
    ("sslkey", "PGSSLKEY", Support::Own),
    ("sslsni", "PGSSLSNI", Support::Own),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", Support::Own),
    ("pando_connections", "", Support::Own),
    ("pando_durable_without_fsync", "", Support::Own),
    ("client_encoding", "PGCLIENTENCODING", Support::Warned(&["UTF8", "UTF-8", "auto"])),
    ("fallback_application_name", "", Support::Warned(&[])),
    ("gssdelegation", "PGGSSDELEGATION", Support::Warned(&["0"])),
    ("gsslib", "PGGSSLIB", Support::Warned(&[])),
    ("keepalives", "", Support::Warned(&["1"])),
    ("keepalives_count", "", Support::Warned(&[])),
    ("keepalives_idle", "", Support::Warned(&[])),
    ("keepalives_interval", "", Support::Warned(&[])),
    ("keepalives_retries", "", Support::Warned(&[])),
    ("krbsrvname", "PGKRBSRVNAME", Support::Warned(&[])),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS", Support::Warned(&["disable"])),
    ("max_protocol_version", "PGMAXPROTOCOLVERSION", Support::Warned(&["3.0"])),
    ("min_protocol_version", "PGMINPROTOCOLVERSION", Support::Warned(&["3.0"])),
    ("oauth_client_id", "", Support::Warned(&[])),
    ("oauth_issuer", "", Support::Warned(&[])),
    ("oauth_scope", "", Support::Warned(&[])),
    ("replication", "", Support::Warned(&["0", "off", "false", "no"])),
    ("service", "PGSERVICE", Support::Warned(&[])),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", Support::Warned(&["TLSv1.3"])),
    ("sslcertmode", "PGSSLCERTMODE", Support::Warned(&["allow"])),
    ("sslcompression", "PGSSLCOMPRESSION", Support::Warned(&["0"])),
    ("sslkeylogfile", "", Support::Warned(&[])),
    ("sslnegotiation", "PGSSLNEGOTIATION", Support::Warned(&["postgres"])),
    ("target_session_attrs", "PGTARGETSESSIONATTRS", Support::Warned(&["any", "read-write", "primary"])),
    ("tcp_user_timeout", "", Support::Warned(&["0"])),
    ("gssencmode", "PGGSSENCMODE", Support::Refused(&["disable", "prefer"])),
    ("require_auth", "PGREQUIREAUTH", Support::Refused(&[])),
    ("requirepeer", "PGREQUIREPEER", Support::Refused(&[])),
    ("sslcrl", "PGSSLCRL", Support::Refused(&[])),
    ("sslcrldir", "PGSSLCRLDIR", Support::Refused(&[])),
];

/// Variables that could lead two processes of one cluster to different tables, so that only the URL counts.
const IGNORED_VARIABLES: [&str; 5] = ["PGHOSTADDR", "PGOPTIONS", "PGDATESTYLE", "PGTZ", "PGGEQO"];

/// The values of `sslmode`. `require` means [`VerifyFull`](Self::VerifyFull).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SslMode {
    Disable,
    Allow,
    Prefer,
    VerifyCa,
    VerifyFull,
}

/// See the [module](self).
pub(crate) struct Url {
    /// The servers, and the parameters that the client library reads.
    pub config: Config,
    pub user: String,
    pub database: String,
    pub ssl_mode: SslMode,
    pub connect_timeout: Duration,
    /// The number of connections of one process.
    pub connections: usize,
    /// The administrator vouches for a server that has `fsync = off`.
    pub is_durable_without_fsync: bool,
    /// One sentence for each parameter and variable that has no effect.
    pub warnings: Vec<String>,
    /// The values of all parameters, from the URL or else from their variables.
    values: Values,
}

/// Values by the name of their parameter, each with the name under which it was given.
#[derive(Default)]
struct Values(BTreeMap<&'static str, (&'static str, String)>);

/// Checks a URL without a connection, and without the variables and files of this machine.
///
/// Errors: `InvalidRequest`, if no rank could use the URL.
pub fn check_url(url: &str) -> Result<()> {
    Url::parse_with(url, |_| None).map(drop)
}

fn invalid(message: String) -> Error {
    Error::new(Reason::InvalidRequest, message)
}

impl Url {
    /// Reads a URL and the variables of this process.
    pub fn parse(url: &str) -> Result<Self> {
        Self::parse_with(url, |name| std::env::var(name).ok())
    }

    fn parse_with(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let mut values = Values::default();
        // The library adds each `host` and `port` to a list, so it gets the repeated ones too.
        let mut for_library = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            if let Support::Library = values.insert(pair)? {
                for_library.push(pair.to_owned());
            }
        }
        for (name, variable_name, support) in PARAMETERS.iter().filter(|(_, variable, _)| !variable.is_empty()) {
            if let Some(value) = variable(variable_name).filter(|_| !values.0.contains_key(name)) {
                if let Support::Library = support {
                    let encoded = percent_encoding::utf8_percent_encode(&value, percent_encoding::NON_ALPHANUMERIC);
                    for_library.push(format!("{name}={encoded}"));
                }
                values.0.insert(name, (variable_name, value));
            }
        }
        let malformed = |cause: &str| invalid(format!("{cause}: write postgres://USER@HOST[:PORT]/DATABASE"));
        let config: Config =
            format!("{base}?{}", for_library.join("&")).parse().map_err(|error| malformed(&describe(&error)))?;
        let (Some(database), [_, ..]) = (config.get_dbname(), config.get_hosts()) else {
            return Err(malformed("the URL lacks the host or the database"));
        };
        if ![0, config.get_hosts().len()].contains(&config.get_hostaddrs().len()) {
            return Err(invalid("hostaddr needs one address for each host, like hostaddr=10.0.0.1".to_owned()));
        }
        let user = config.get_user().map(str::to_owned).or_else(|| variable("PGUSER"));
        let user = user.or_else(|| whoami::username().ok()).ok_or_else(|| malformed("the URL lacks the user"))?;

        let mut warnings = values.check_unsupported()?;
        let has_other_port = |port: String| !config.get_ports().iter().any(|own| own.to_string() == port);
        let ignored = IGNORED_VARIABLES.into_iter().filter(|name| variable(name).is_some());
        for name in ignored.chain(variable("PGPORT").is_some_and(has_other_port).then_some("PGPORT")) {
            warnings.push(format!("${name} has no effect: only the URL of the store counts"));
        }
        values.choose("sslsni", &[("0", ()), ("1", ())])?;
        values
            .choose("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"].map(|name| (name, ())))?;
        let switch = [("on", true), ("off", false), ("1", true), ("0", false), ("true", true), ("false", false)];
        let ssl_mode = values.ssl_mode()?;
        if matches!(ssl_mode, SslMode::Allow | SslMode::Prefer) && values.get("sslrootcert").is_some() {
            warnings.push(
                "sslrootcert has no effect, because this mode checks nothing: add sslmode=verify-full".to_owned(),
            );
        }
        Ok(Self {
            user,
            database: database.to_owned(),
            ssl_mode,
            connect_timeout: values.connect_timeout()?,
            connections: values.connections()?,
            is_durable_without_fsync: values.choose("pando_durable_without_fsync", &switch)?.unwrap_or(false),
            config,
            warnings,
            values,
        })
    }

    /// Returns the value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name)
    }

    /// Returns the file that a parameter names. `~/` is the home directory.
    pub fn file(&self, name: &str) -> Option<PathBuf> {
        let path = self.get(name)?;
        path.strip_prefix("~/").and_then(in_home).or_else(|| Some(path.into()))
    }
}

/// Returns a path below the home directory.
pub(crate) fn in_home(path: &str) -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(path))
}

impl Values {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Adds `name=value` from a URL.
    fn insert(&mut self, pair: &str) -> Result<Support> {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = match (decode(name), decode(value)) {
            // This is the spelling of JDBC, which libpq accepts too.
            (name, value) if name == "ssl" && value == "true" => ("sslmode".to_owned(), "require".to_owned()),
            (name, value) if name == "requiressl" && value == "1" => ("sslmode".to_owned(), "require".to_owned()),
            other => other,
        };
        // The messages leave the value out, because it may be a secret.
        let Some((name, _, support)) = PARAMETERS.iter().find(|(known, ..)| *known == name) else {
            let name = name.escape_debug();
            return Err(invalid(format!(
                "the URL has the unknown parameter `{name}`: write one like ?sslmode=require"
            )));
        };
        // An empty mode would hide the variable that asks for TLS.
        if !pair.contains('=') || *name == "sslmode" && value.is_empty() {
            return Err(invalid(format!("the parameter `{name}` has no value: write {name}=VALUE")));
        }
        self.0.insert(name, (name, value));
        Ok(*support)
    }

    /// Returns a warning for each value that has no effect.
    fn check_unsupported(&self) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for (name, _, support) in PARAMETERS {
            let Some((given, value)) = self.0.get(name) else { continue };
            let differs = |followed: &[&str]| !followed.iter().any(|known| known.eq_ignore_ascii_case(value));
            match support {
                Support::Warned(followed) if differs(followed) => {
                    warnings.push(format!("{given}={value} has no effect: Pando does not support it"));
                }
                Support::Refused(followed) if !value.is_empty() && differs(followed) => {
                    return Err(invalid(format!(
                        "{given}={value} asks for a protection that Pando cannot give: remove it, and use \
                         sslmode=verify-full"
                    )));
                }
                _ => {}
            }
        }
        Ok(warnings)
    }

    fn wrong(&self, name: &str, expected: &str) -> Error {
        let (given, value) = &self.0[name];
        invalid(format!("{given} is `{}`: use {expected}", value.escape_debug()))
    }

    /// Reads a parameter that has one of a few words.
    fn choose<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)) {
            Some((_, choice)) => Ok(Some(*choice)),
            None => {
                let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
                Err(self.wrong(name, &format!("one of {}", words.join(", "))))
            }
        }
    }

    fn ssl_mode(&self) -> Result<SslMode> {
        let modes = [
            ("disable", SslMode::Disable),
            ("allow", SslMode::Allow),
            ("prefer", SslMode::Prefer),
            ("require", SslMode::VerifyFull),
            ("verify-ca", SslMode::VerifyCa),
            ("verify-full", SslMode::VerifyFull),
        ];
        let has_system_roots = self.get("sslrootcert") == Some("system");
        let is_required = self.choose("requiressl", &[("0", false), ("1", true)])? == Some(true);
        match self.choose("sslmode", &modes)? {
            // Anybody can get a certificate from a public authority, so only the name proves something.
            Some(mode) if has_system_roots && mode != SslMode::VerifyFull => {
                Err(self.wrong("sslmode", "verify-full with sslrootcert=system"))
            }
            Some(mode) => Ok(mode),
            None if has_system_roots || is_required => Ok(SslMode::VerifyFull),
            None => Ok(SslMode::Prefer),
        }
    }

    fn connect_timeout(&self) -> Result<Duration> {
        match self.get("connect_timeout").map(|seconds| seconds.trim().parse::<i32>()) {
            // libpq waits for ever with 0. A rank tries again for ever instead, also with the other servers.
            None | Some(Ok(..=0)) => Ok(DEFAULT_CONNECT_TIMEOUT),
            Some(Ok(seconds)) => Ok(Duration::from_secs(seconds.unsigned_abs().into())),
            Some(Err(_)) => Err(self.wrong("connect_timeout", "a number of seconds, like 10")),
        }
    }

    fn connections(&self) -> Result<usize> {
        match self.get("pando_connections").map(str::parse) {
            None => Ok(DEFAULT_CONNECTIONS),
            Some(Ok(count @ MIN_CONNECTIONS..=MAX_CONNECTIONS)) => Ok(count),
            Some(_) => Err(self.wrong("pando_connections", &format!("{MIN_CONNECTIONS} to {MAX_CONNECTIONS}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str, variables: &[(&str, &str)]) -> Result<Url, String> {
        let variable =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).into());
        Url::parse_with(&format!("postgres://a/d{query}"), variable).map_err(|error| error.message)
    }

    #[test]
    fn the_url_wins_over_a_variable_and_that_over_the_default() {
        let mode = |query, variables| parse(query, variables).unwrap().ssl_mode;
        assert_eq!(mode("", &[("PGSSLMODE", "")]), SslMode::Prefer);
        assert_eq!(mode("", &[("PGSSLMODE", "require")]), SslMode::VerifyFull);
        assert_eq!(mode("", &[("PGREQUIRESSL", "1")]), SslMode::VerifyFull);
        assert_eq!(mode("?requiressl=1", &[("PGSSLMODE", "disable")]), SslMode::VerifyFull);
        assert_eq!(mode("?sslrootcert=system", &[]), SslMode::VerifyFull);
        assert_eq!(mode("?sslmode=verify%2Dca", &[("PGSSLMODE", "disable")]), SslMode::VerifyCa);
        let url = parse("?connect_timeout=9&options=-cx%3Dy", &[("PGUSER", "u"), ("PGAPPNAME", "a&b")]).unwrap();
        assert_eq!((url.user.as_str(), url.connect_timeout.as_secs()), ("u", 9));
        assert_eq!((url.config.get_options(), url.config.get_application_name()), (Some("-cx=y"), Some("a&b")));
    }

    #[test]
    fn each_parameter_without_an_effect_is_named() {
        let variables = [("PGSERVICE", "s"), ("PGPORT", "6000"), ("PGOPTIONS", "-c"), ("PGGSSENCMODE", "disable")];
        let warnings = parse("?keepalives_idle=5&target_session_attrs=primary", &variables).unwrap().warnings;
        let named: Vec<&str> = warnings.iter().filter_map(|warning| warning.split(' ').next()).collect();
        assert_eq!(named, ["keepalives_idle=5", "PGSERVICE=s", "$PGOPTIONS", "$PGPORT"]);
    }

    #[test]
    fn wrong_values_and_unmet_demands_for_security_are_refused() {
        for (query, variables, named) in [
            ("?x=1", &[][..], "unknown parameter `x`"),
            ("?sslmode", &[], "no value"),
            ("?sslmode=", &[("PGSSLMODE", "require")], "no value"),
            ("?sslmode=on", &[], "sslmode is `on`: use one of disable"),
            ("", &[("PGSSLMODE", "yes")], "PGSSLMODE is `yes`"),
            ("", &[("PGSSLCRL", "f")], "PGSSLCRL=f asks for a protection"),
            ("?gssencmode=require", &[], "asks for a protection"),
            ("?sslrootcert=system&sslmode=verify-ca", &[], "verify-full"),
            ("?pando_connections=2", &[], "3 to 256"),
            ("?connect_timeout=soon", &[], "number of seconds"),
            ("?pass%77ord=secret", &[], "`password`"),
        ] {
            let error = parse(query, variables).err().unwrap();
            assert!(error.contains(named) && !error.contains("secret"), "{error}");
        }
        assert!(check_url("postgres://u@a").is_err() && check_url("postgres:///d").is_err());
    }
}
