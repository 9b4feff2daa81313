//! Network addresses as text: `HOST:PORT`, with an IPv6 host in brackets.

use std::net::Ipv6Addr;

use crate::text::quoted;

/// `HOST:PORT`, with brackets around an IPv6 host.
#[must_use]
pub fn join(host: &str, port: u16) -> String {
    match unbracketed(host) {
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// The host, without brackets, and the port of `HOST:PORT`.
#[must_use]
pub fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((unbracketed(host), port.parse().ok()?))
}

/// The host without the brackets around an IPv6 address, as libpq and `listen_addresses` want it.
#[must_use]
pub fn unbracketed(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// `HOST:PORT` of an HTTP server that may be given as a URL, such as `http://10.0.0.1:7300/`.
#[must_use]
pub fn without_http(text: &str) -> &str {
    let text = text.trim();
    match text.split_at_checked("http://".len()) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http://") => rest,
        _ => text,
    }
    .trim_end_matches('/')
}

/// Parses an address to listen on or to advertise. `:PORT` and `*:PORT` mean every IPv4 interface.
///
/// # Errors
/// When it is not `HOST:PORT`.
pub fn parse(text: &str) -> Result<String, String> {
    let invalid = |advice: &str| format!("{} is not an address; {advice}", quoted(text));
    let usual = || invalid("use HOST:PORT, such as 10.0.0.1:7300, db1:7300 or [::1]:7300");
    let address = without_http(text);
    let (host, port) = split(address).ok_or_else(usual)?;
    if host.contains(['/', ',', '[', ']']) || host.contains(char::is_whitespace) {
        return Err(usual());
    }
    // `::1` is a host without a port, not port 1 of host `:`.
    if !address.starts_with('[') && address.parse::<Ipv6Addr>().is_ok() && host.ends_with(':') {
        return Err(invalid("put an IPv6 host in brackets and add the port, such as [::1]:7300"));
    }
    Ok(join(if matches!(host, "" | "*") { "0.0.0.0" } else { host }, port))
}

/// Parses HTTP servers separated by commas, each `HOST:PORT` or `http://HOST:PORT`, into the first form.
///
/// # Errors
/// When there is none, or one is neither.
pub fn parse_servers(text: &str) -> Result<String, String> {
    let server = |given: &str| match without_http(given) {
        url if url.to_ascii_lowercase().starts_with("https://") => {
            Err(format!("{}: use HOST:PORT; TLS is turned on by --tls DIR", quoted(given)))
        }
        // A host alone is on HTTP's own port.
        host if !host.contains(':') || host.ends_with(']') => parse(&format!("{host}:80")),
        _ => parse(given),
    };
    let given = text.split([',', ' ']).filter(|given| !without_http(given).is_empty());
    match given.map(server).collect::<Result<Vec<_>, _>>()? {
        servers if servers.is_empty() => Err("no address is given; use HOST:PORT".to_owned()),
        servers => Ok(servers.join(",")),
    }
}
