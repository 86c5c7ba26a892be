//! Determines the address of a client behind proxies, so that limits apply to the client and not to the proxies.
use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use axum::http::header::{FORWARDED, HeaderName};

use orbweb_config::network::Network;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The client address of a request. This is the socket's peer address, unless that is a trusted proxy. Then it is the
/// last address in `X-Forwarded-For` or `Forwarded` that isn't a trusted proxy. A client can spoof all entries before
/// that one.
pub(super) fn client_address(peer: IpAddr, headers: &HeaderMap, trusted: &[Network]) -> IpAddr {
    let is_trusted = |address: &IpAddr| trusted.iter().any(|proxy| proxy.contains(*address));
    if !is_trusted(&peer) {
        return peer;
    }
    let client_from =
        |name, extract| last_untrusted(peer, hops(headers, name, extract), is_trusted);
    let x_forwarded_for = client_from(X_FORWARDED_FOR, |hop| hop);
    let forwarded = client_from(FORWARDED, forwarded_for);
    match (x_forwarded_for, forwarded) {
        // A proxy sets one of the headers and passes the other through unchanged. The gateway can't know which is
        // which.
        (Some(x_forwarded_for), Some(forwarded)) if x_forwarded_for != forwarded => peer,
        (x_forwarded_for, forwarded) => x_forwarded_for.or(forwarded).unwrap_or(peer),
    }
}

/// The addresses in a header, the nearest hop first; `None` for those that aren't addresses.
fn hops<'a>(
    headers: &'a HeaderMap,
    name: HeaderName,
    extract: fn(&str) -> &str,
) -> Option<Vec<Option<IpAddr>>> {
    let mut lines: Vec<&'a str> =
        headers.get_all(name).iter().map(|line| line.to_str().unwrap_or_default()).collect();
    lines.reverse();
    let hops = lines.iter().flat_map(|line| line.rsplit(','));
    let hops: Vec<_> = hops.map(|hop| parse_address(extract(hop.trim()))).collect();
    (!hops.is_empty()).then_some(hops)
}

fn last_untrusted(
    peer: IpAddr,
    hops: Option<Vec<Option<IpAddr>>>,
    is_trusted: impl Fn(&IpAddr) -> bool,
) -> Option<IpAddr> {
    let mut last = peer;
    for hop in hops? {
        // Nothing beyond a hop without an address can be trusted.
        let Some(hop) = hop else { break };
        last = hop;
        if !is_trusted(&hop) {
            break;
        }
    }
    Some(last)
}

/// The `for` of an element of `Forwarded` (RFC 7239), such as `for="[2001:db8::1]:80";proto=https`.
fn forwarded_for(element: &str) -> &str {
    let pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
    let mut nodes = pairs.filter(|(name, _)| name.eq_ignore_ascii_case("for"));
    nodes.next().map_or("", |(_, node)| node.trim_matches('"'))
}

/// An IP address, with or without a port and brackets.
fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    with_port.or_else(|_| bare.parse()).ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(peer: &str, lines: &[(&'static str, &str)]) -> String {
        let mut headers = HeaderMap::new();
        for &(name, line) in lines {
            headers.append(HeaderName::from_static(name), line.parse().expect("a header value"));
        }
        let trusted = ["10.0.0.0/8", "fd00::/8"].map(|it| it.parse().expect("a network"));
        client_address(peer.parse().expect("an address"), &headers, &trusted).to_string()
    }

    #[test]
    fn the_last_untrusted_hop_is_the_client() {
        let x_forwarded_for = |line| client("10.0.0.1", &[("x-forwarded-for", line)]);
        assert_eq!(x_forwarded_for("1.1.1.1"), "1.1.1.1");
        assert_eq!(
            x_forwarded_for("6.6.6.6, 1.1.1.1, 10.0.0.2"),
            "1.1.1.1",
            "6.6.6.6 may be spoofed"
        );
        assert_eq!(
            x_forwarded_for("10.0.0.3, 10.0.0.2"),
            "10.0.0.3",
            "a client in the trusted network"
        );
        assert_eq!(x_forwarded_for("1.1.1.1:5000"), "1.1.1.1");
        assert_eq!(x_forwarded_for("2001:db8::1"), "2001:db8::1");
        assert_eq!(x_forwarded_for("1.1.1.1, unknown, 10.0.0.2"), "10.0.0.2");
        assert_eq!(x_forwarded_for(""), "10.0.0.1");
        let lines = [("x-forwarded-for", "6.6.6.6"), ("x-forwarded-for", "1.1.1.1")];
        assert_eq!(client("10.0.0.1", &lines), "1.1.1.1", "lines are one list");
    }

    #[test]
    fn the_standard_header_is_read_too() {
        let forwarded = |line| client("fd00::1", &[("forwarded", line)]);
        assert_eq!(forwarded("for=1.1.1.1;proto=https"), "1.1.1.1");
        assert_eq!(forwarded(r#"For=6.6.6.6, proto=https; for="[2001:db8::1]:80""#), "2001:db8::1");
        assert_eq!(forwarded("for=_hidden"), "fd00::1");
    }

    #[test]
    fn headers_that_may_be_spoofed_are_ignored() {
        assert_eq!(client("1.1.1.1", &[("x-forwarded-for", "6.6.6.6")]), "1.1.1.1");
        assert_eq!(client("10.0.0.1", &[]), "10.0.0.1");
        let both = [("x-forwarded-for", "1.1.1.1"), ("forwarded", "for=6.6.6.6")];
        assert_eq!(client("10.0.0.1", &both), "10.0.0.1");
        let same = [("x-forwarded-for", "1.1.1.1"), ("forwarded", "for=1.1.1.1")];
        assert_eq!(client("10.0.0.1", &same), "1.1.1.1");
    }
}
