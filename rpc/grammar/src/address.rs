//! Addresses: `10.0.0.1:7100`, `mon1`, `[::1]:7100`, and lists of them with commas.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _};

use crate::quoted;

/// The port of a mon whose address has none.
pub const MON_PORT: u16 = 7100;
/// The address of the cluster that `pando up` starts.
pub const LOCAL_MON: &str = "127.0.0.1:7100";

/// Returns the host, and the port if the text has one.
pub(crate) fn split(text: &str) -> Result<(String, Option<u16>), String> {
    let wrong = |cause: &str| format!("{} {cause}: write HOST:PORT, like 10.0.0.1:7100", quoted(text));
    let address = text.trim();
    let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    if address.contains("://") {
        return Err(wrong("is a URL"));
    }
    let (host, port) = match address.rsplit_once(':') {
        _ if address.ends_with(']') => (address, None),
        // The last group of `::1:7100` is a port, and that of `::1` is none.
        Some((host, _)) if is_ipv6(address) && !is_ipv6(host) => (address, None),
        Some((host, port)) => (host, Some(port.parse().map_err(|_| wrong("has no valid port"))?)),
        None => (address, None),
    };
    let is_plain = |character: char| character.is_ascii_alphanumeric() || ".-_:[]%".contains(character);
    if host.is_empty() || port.is_none() && host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(wrong("has no host"));
    }
    host.chars().all(is_plain).ok_or_else(|| wrong("has no valid host"))?;
    Ok((if is_ipv6(host) { format!("[{host}]") } else { host.to_owned() }, port))
}

/// Returns true if a text is an address with a port, as the cluster map stores it.
pub fn is_complete(text: &str) -> bool {
    text == text.trim() && matches!(split(text), Ok((_, Some(1..))))
}

/// Reads the address of a daemon, and returns it as `HOST:PORT`. The `default_port` 0 means that a port is needed.
pub fn parse(text: &str, default_port: u16) -> Result<String, String> {
    let (host, port) = split(text)?;
    match port.unwrap_or(default_port) {
        0 => Err(format!("{} has no valid port: write HOST:PORT, like {host}:7200", quoted(text))),
        port => Ok(format!("{host}:{port}")),
    }
}

/// Reads the addresses of mons. Each text may have several, separated by commas.
pub fn parse_mons(texts: &[impl AsRef<str>]) -> Result<Vec<String>, String> {
    let all = texts.iter().flat_map(|text| text.as_ref().split(',')).map(str::trim).filter(|mon| !mon.is_empty());
    let mons: Vec<String> = all.map(|mon| parse(mon, MON_PORT)).collect::<Result<_, _>>()?;
    if mons.is_empty() {
        return Err("no mon is named: write HOST:PORT, like 10.0.0.1:7100,10.0.0.2:7100".to_owned());
    }
    Ok(mons)
}

/// Returns the mons that `--mons` names, or else the configuration file, or else `$PANDO_MONS`.
pub fn choose_mons(flags: &[String], in_file: Option<&str>) -> Result<Option<Vec<String>>, String> {
    let variable = std::env::var("PANDO_MONS").unwrap_or_default();
    let (source, mons) = match in_file {
        _ if !flags.is_empty() => ("--mons", parse_mons(flags)),
        Some(list) => ("`mons` in the configuration file", parse_mons(&[list])),
        None if variable.is_empty() => return Ok(None),
        None => ("$PANDO_MONS", parse_mons(&[variable])),
    };
    mons.map(Some).map_err(|error| format!("{source}: {error}"))
}

/// Reads an address to listen on. A name is looked up, which blocks. Addresses that other hosts can reach come first,
/// and then those of IPv4.
pub fn parse_listen(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let (host, port) = split(text)?;
    let found = format!("{host}:{}", port.unwrap_or(default_port)).to_socket_addrs();
    let best = found.ok().and_then(|all| all.min_by_key(|address| (address.ip().is_loopback(), address.is_ipv6())));
    let unknown =
        || format!("{} has an unknown host: use an address of this machine, like 127.0.0.1:7100", quoted(text));
    let best = best.ok_or_else(unknown)?;
    // Debian gives the name of a machine the address 127.0.1.1.
    if best.ip().is_loopback() && host.starts_with(char::is_alphabetic) && !host.contains("localhost") {
        tracing::warn!("`{host}` is {} here, which no other host can reach: listen on an IP address", best.ip());
    }
    Ok(best)
}

/// Reads `--listen` and `--advertise` of an OSD or a rank. One that lacks a port has that of the other. If both lack it,
/// [`advertised`] adds it later.
pub fn parse_endpoint(listen: Option<&str>, advertise: Option<&str>) -> Result<(SocketAddr, Option<String>), String> {
    let wrong = |error| format!("--advertise: {error}");
    let named = advertise.map(split).transpose().map_err(wrong)?;
    let named_port = named.as_ref().and_then(|(_, port)| *port);
    let listen = match listen {
        Some(text) => parse_listen(text, named_port.unwrap_or(0)).map_err(|error| format!("--listen: {error}"))?,
        None => ([127, 0, 0, 1], 0).into(),
    };
    let advertise = match advertise.zip(named) {
        Some((_, (host, None))) => Some(host),
        Some((text, _)) => Some(parse(text, 0).map_err(wrong)?),
        None if listen.ip().is_unspecified() => {
            return Err(format!("{listen} is no address that others can reach: name one with --advertise HOST:PORT"));
        }
        None => None,
    };
    Ok((listen, advertise))
}

/// Returns the address that others use for a daemon which listens on `bound`.
pub fn advertised(advertise: Option<&str>, bound: SocketAddr) -> String {
    match advertise {
        Some(text) => parse(text, bound.port()).unwrap_or_else(|_| text.to_owned()),
        None => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_address_stays_as_it_is() {
        for text in ["127.0.0.1:7100", "a-b.example:1", "[::1]:7100", "[fe80::1%eth0]:7100", "mon_1:65535"] {
            assert!(is_complete(text) && parse(text, 9).unwrap() == text, "{text}");
        }
    }

    #[test]
    fn a_mon_without_a_port_has_the_usual_one() {
        let mons = parse_mons(&["a, 10.0.0.1,", "::1,[fd00::2],fd00::3:7200"]).unwrap();
        assert_eq!(mons, ["a:7100", "10.0.0.1:7100", "[::1]:7100", "[fd00::2]:7100", "[fd00::3]:7200"]);
        assert!(!is_complete("a") && parse("a", 0).is_err() && parse_mons(&[" , "]).is_err());
    }

    #[test]
    fn an_error_names_the_value_and_an_example() {
        for text in ["a:", ":1", "7100", "a:0", "a:99999", "a/b:1", "http://a:1", "x y:1", "a:-1", "\u{1b}:1"] {
            let error = parse_mons(&["a:1", text]).unwrap_err();
            assert!(error.starts_with(&quoted(text)) && error.contains("HOST:PORT, like"), "{error}");
        }
    }

    #[test]
    fn a_daemon_listens_on_a_name_and_advertises_its_port() {
        assert_eq!(parse_listen("localhost", 7100), Ok(([127, 0, 0, 1], 7100).into()));
        assert_eq!(parse_listen("[::]:0", 7100), Ok((Ipv6Addr::UNSPECIFIED, 0).into()));
        assert_eq!(parse_endpoint(Some("0.0.0.0"), Some("a:7200")).unwrap().0.port(), 7200);
        let (listen, advertise) = parse_endpoint(Some("0.0.0.0"), Some("a")).unwrap();
        assert_eq!(advertised(advertise.as_deref(), (listen.ip(), 4000).into()), "a:4000");
        assert!(parse_endpoint(Some("0.0.0.0:7200"), None).unwrap_err().contains("--advertise"));
        assert!(parse_endpoint(None, Some("a:0")).unwrap_err().contains("no valid port"));
    }
}
