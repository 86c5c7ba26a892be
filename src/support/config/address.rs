//! Parses `HOST:PORT` addresses. Never resolves names.
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use thiserror::Error;

/// The default UDP port for peers.
pub const MESH_PORT_DEFAULT: u16 = 7400;
/// Maximum length of a DNS name in bytes (RFC 1035, section 2.3.4).
const HOST_BYTES_MAX: usize = 253;

/// The string isn't a host with an optional port.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("not a host name or IP address with an optional port")]
pub struct AddressError;

/// A host name or IP address, and a port. Names in `join` are resolved periodically while the node runs. The name in
/// `mesh_advertise` is resolved only at startup, until that succeeds.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HostPort {
    /// A DNS name or an IP address, without brackets.
    pub host: String,
    /// The port; [`MESH_PORT_DEFAULT`] if none was written.
    pub port: u16,
}

impl HostPort {
    /// The address, if the host is an IP address and needs no resolving.
    pub fn literal(&self) -> Option<SocketAddr> {
        self.host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, self.port))
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self { host: address.ip().to_string(), port: address.port() });
        }
        if split_ambiguous_ipv6(text).is_some() {
            return Err(AddressError);
        }
        let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
        if bare.parse::<Ipv6Addr>().is_ok() {
            return Ok(Self { host: bare.to_owned(), port: MESH_PORT_DEFAULT });
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| AddressError)?),
            None => (text, MESH_PORT_DEFAULT),
        };
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
        let valid = !host.is_empty() && host.len() <= HOST_BYTES_MAX && host.bytes().all(allowed);
        if valid { Ok(Self { host: host.to_owned(), port }) } else { Err(AddressError) }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Splits an unbracketed IPv6 address whose last group looks like a port: four or five decimal digits. `fd00::1:7400`
/// may mean port 7400 of `fd00::1`, or an address without a port.
fn split_ambiguous_ipv6(text: &str) -> Option<(Ipv6Addr, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let looks_like_port = port.len() >= 4 && !port.starts_with(['0', '+']);
    Some((host.parse().ok()?, port.parse().ok().filter(|_| looks_like_port)?))
}

/// A hint for a rejected value: how to write the ambiguous IPv6 address in it.
pub fn hint(value: &str) -> Option<String> {
    let is_address_char = |c: char| c.is_ascii_hexdigit() || matches!(c, ':' | '.' | '[' | ']');
    let mut parts = value.split(|c| !is_address_char(c));
    let (part, (host, port)) = parts.find_map(|part| Some((part, split_ambiguous_ipv6(part)?)))?;
    let whole = part.parse::<Ipv6Addr>().map(|whole| format!(", or [{whole}] for that address"));
    Some(format!("write [{host}]:{port} for port {port} of {host}{}", whole.unwrap_or_default()))
}

/// Parses an IP address with an optional port.
pub(crate) fn parse_ip_and_port(text: &str, port_default: u16) -> Option<SocketAddr> {
    if split_ambiguous_ipv6(text).is_some() {
        return None;
    }
    let with_port = text.parse::<SocketAddr>().ok();
    with_port.or_else(|| text.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port_default)))
}

/// Whether two listen addresses can't be bound at the same time.
pub(super) fn addresses_overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip(), other.ip());
    let same_host = a == b || a.is_unspecified() || b.is_unspecified();
    same_host && one.port() == other.port() && one.port() != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_parse_with_and_without_ports() {
        for (text, displayed) in [
            ("seed", "seed:7400"),
            ("seed.example:9", "seed.example:9"),
            ("10.0.0.1", "10.0.0.1:7400"),
            ("10.0.0.1:1", "10.0.0.1:1"),
            ("::1", "[::1]:7400"),
            ("[::1]", "[::1]:7400"),
            ("[::1]:5", "[::1]:5"),
            ("fd00::1", "[fd00::1]:7400"),
            ("[fd00::1]:7400", "[fd00::1]:7400"),
            ("[fd00::1:7400]", "[fd00::1:7400]:7400"),
            ("fd00::a:1", "[fd00::a:1]:7400"),
            ("fd00::1:740", "[fd00::1:740]:7400"),
            ("fd00:0:0:0:0:0:1:7400", "[fd00:0:0:0:0:0:1:7400]:7400"),
        ] {
            assert_eq!(text.parse::<HostPort>().expect(text).to_string(), displayed);
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in ["", ":7400", "a b", "a:b", "a:70000", "http://a", "[::1", &"x".repeat(254)] {
            assert_eq!(text.parse::<HostPort>(), Err(AddressError), "{text:?}");
        }
    }

    #[test]
    fn an_ambiguous_ipv6_address_is_rejected_with_both_interpretations() {
        for text in ["fd00::1:7400", "::1:17400", "1:2:3:4:5:6:7:8:7400"] {
            assert_eq!(text.parse::<HostPort>(), Err(AddressError), "{text}");
            assert_eq!(parse_ip_and_port(text, 1), None, "{text}");
        }
        let both =
            "write [fd00::1]:7400 for port 7400 of fd00::1, or [fd00::1:7400] for that address";
        for value in ["\"fd00::1:7400\"", r#"["n1:7400", "fd00::1:7400"]"#, "\"n1,fd00::1:7400\""] {
            assert_eq!(hint(value).as_deref(), Some(both), "{value}");
        }
        assert_eq!(hint("\"::1:17400\"").unwrap(), "write [::1]:17400 for port 17400 of ::1");
        for value in ["\"a b\"", r#"["[fd00::1:7400]", "a b"]"#, "\"10.0.0.1:99999\""] {
            assert_eq!(hint(value), None, "{value}");
        }
    }

    #[test]
    fn only_ip_addresses_need_no_resolving() {
        let literal = |text: &str| text.parse::<HostPort>().expect(text).literal();
        assert_eq!(literal("[::1]:5"), "[::1]:5".parse().ok());
        assert_eq!(literal("seed:5"), None);
    }
}
