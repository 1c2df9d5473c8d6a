//! The checks that keep foreign web pages away from an HTTP port (R77).

use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue};

/// Headers of each answer. A page loads nothing from elsewhere, and no other page can embed it or its data.
const ANSWER_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) fn protect_answer(headers: &mut HeaderMap) {
    for (name, value) in ANSWER_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

/// Refuses a request that a page of another origin has sent.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), &'static str> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    match authority.zip(headers.get(HOST)) {
        Some(((_, authority), host)) if host == authority => Ok(()),
        _ => Err(
            "the request comes from a page of another site: open the console itself; a proxy has to keep the header Host",
        ),
    }
}

/// Refuses a request to an unknown host name. A foreign page can point its own name to this machine (DNS rebinding), and
/// then has the same origin as the port.
pub(super) fn check_host(headers: &HeaderMap, names: &[String]) -> Result<(), &'static str> {
    let authority = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = authority.as_ref().map_or("", Authority::host);
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_address || names.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        return Ok(());
    }
    Err("this port does not know the host name in the URL: use its IP address, or set the name with --http-name")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(host: &str, origin: Option<&str>) -> bool {
        let mut headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
        if let Some(origin) = origin {
            headers.insert(ORIGIN, origin.parse().unwrap());
        }
        check_origin(&headers).and(check_host(&headers, &["mon.example".into()])).is_ok()
    }

    #[test]
    fn r77_only_own_names_and_pages_pass() {
        for host in ["127.0.0.1:7180", "[::1]:9", "MON.example", "mon.example:7180"] {
            assert!(passes(host, None), "{host}");
            assert!(passes(host, Some(&format!("http://{host}"))), "{host}");
            for origin in ["null", "http://other.example", "http://127.0.0.1:7181", ""] {
                assert!(!passes(host, Some(origin)), "{host} {origin}");
            }
        }
        for host in ["other.example:7180", "127.0.0.1.other.example", "mon.example.other.example", ""] {
            assert!(!passes(host, Some(&format!("http://{host}"))), "{host}");
        }
    }
}
