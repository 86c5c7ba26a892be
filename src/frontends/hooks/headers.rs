//! Client headers that may be forwarded to backends. They are stored while the client is connected. There are two
//! sources: the handshake (cookies, for example), and the connect command. SDKs send such *emulated* headers there
//! because browsers can't add headers to a WebSocket.
//!
//! The node itself writes the headers that contain the client's address, because a client could spoof them.
use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

/// Headers that are never forwarded: hop-by-hop headers, and those that the node sets itself.
const RESERVED: [HeaderName; 12] = [
    header::CONNECTION,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_TYPE,
    header::EXPECT,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    super::signature::HEADER,
    HeaderName::from_static("keep-alive"),
];
/// Headers that contain the client's address.
const ADDRESS_HEADERS: [&str; 3] = ["x-forwarded-for", "x-real-ip", "forwarded"];
/// Maximum total size of the headers in a connect command, in bytes. A handshake has its own limit.
const EMULATED_BYTES_MAX: usize = 16 * 1024;
/// Memory overhead of a header in bytes, in addition to its name and value.
const HEADER_OVERHEAD_BYTES: usize = 128;

/// The headers of one client that may be forwarded to backends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientHeaders {
    handshake: HeaderMap,
    emulated: HeaderMap,
}

impl ClientHeaders {
    /// Memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let all = self.handshake.iter().chain(&self.emulated);
        let sizes =
            all.map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
        size_of::<Self>() + sizes.sum::<usize>()
    }

    /// Captures the handshake headers that are in the allowlist; `None` if there are none. `address` is the client's IP
    /// address.
    pub(super) fn from_handshake(
        headers: &HeaderMap,
        address: IpAddr,
        allowlist: &[String],
    ) -> Option<Box<Self>> {
        let mut captured = Self::default();
        for (name, value) in forwardable(headers, allowlist) {
            captured.handshake.append(name.clone(), value.clone());
        }
        for name in ADDRESS_HEADERS.into_iter().filter(|name| allowlist.iter().any(|it| it == name))
        {
            captured.handshake.insert(HeaderName::from_static(name), address_value(name, address));
        }
        (!captured.handshake.is_empty()).then(|| Box::new(captured))
    }

    /// Adds the headers of a connect command that are in the allowlist. Other and invalid headers are ignored.
    pub(super) fn add_emulated(
        sent: &BTreeMap<String, String>,
        allowlist: &[String],
        target: &mut Option<Box<Self>>,
    ) {
        let mut budget = EMULATED_BYTES_MAX;
        for (name, value) in sent {
            let name = name.to_ascii_lowercase();
            let is_allowed = allowlist.contains(&name) && !ADDRESS_HEADERS.contains(&&*name);
            let header = HeaderName::try_from(&name).ok().zip(HeaderValue::try_from(value).ok());
            let Some((name, value)) = header.filter(|_| is_allowed) else { continue };
            let Some(remaining) = budget.checked_sub(name.as_str().len() + value.len()) else {
                return;
            };
            budget = remaining;
            target.get_or_insert_default().emulated.insert(name, value);
        }
    }

    /// Adds the headers that a hook lists to a request. A handshake header takes precedence over an emulated one,
    /// because a proxy in front of the node can vouch for it. Both override the hook's static headers.
    pub(super) fn add_to(&self, request: &mut HeaderMap, http: &[String], emulated: &[String]) {
        for (headers, allowlist) in [(&self.emulated, emulated), (&self.handshake, http)] {
            for name in allowlist {
                let mut values = forwardable(headers, std::slice::from_ref(name));
                if let Some((name, value)) = values.next() {
                    request.insert(name.clone(), value.clone());
                }
                for (name, value) in values {
                    request.append(name.clone(), value.clone());
                }
            }
        }
    }
}

/// Formats an address as the value of this header.
fn address_value(header: &str, address: IpAddr) -> HeaderValue {
    let text = match address.to_canonical() {
        IpAddr::V6(address) if header == "forwarded" => format!("for=\"[{address}]\""),
        address if header == "forwarded" => format!("for={address}"),
        address => address.to_string(),
    };
    HeaderValue::try_from(text).expect("an address is ASCII")
}

fn forwardable<'a>(
    headers: &'a HeaderMap,
    allowlist: &'a [String],
) -> impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)> {
    let is_allowed = |name: &HeaderName| allowlist.iter().any(|it| it == name.as_str());
    headers.iter().filter(move |(name, _)| is_allowed(name) && !RESERVED.contains(name))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const CLIENT_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    fn list(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|&(name, value)| (name, HeaderValue::from_static(value)));
        pairs.map(|(name, value)| (HeaderName::from_static(name), value)).collect()
    }

    #[test]
    fn only_listed_headers_are_forwarded() {
        let sent = headers(&[("cookie", "a=1"), ("x-other", "2"), ("host", "example.org")]);
        let allowlist = list(&["cookie", "host"]);
        let captured =
            ClientHeaders::from_handshake(&sent, CLIENT_IP, &allowlist).expect("a cookie");
        let mut request = HeaderMap::new();
        captured.add_to(&mut request, &allowlist, &[]);
        assert_eq!(request, headers(&[("cookie", "a=1")]));
        assert_eq!(ClientHeaders::from_handshake(&sent, CLIENT_IP, &list(&["origin"])), None);
    }

    #[test]
    fn clients_cannot_spoof_their_address() {
        let names = list(&ADDRESS_HEADERS);
        let spoofed = ADDRESS_HEADERS.map(|name| (name, "203.0.113.7"));
        for sent in [headers(&[]), headers(&spoofed)] {
            let mut captured = ClientHeaders::from_handshake(&sent, CLIENT_IP, &names);
            let spoofed = spoofed.map(|(name, value)| (name.to_owned(), value.to_owned()));
            ClientHeaders::add_emulated(&spoofed.into(), &names, &mut captured);
            let mut request = HeaderMap::new();
            captured.expect("its address").add_to(&mut request, &names, &names);
            let (ip, forwarded) = ("192.0.2.1", "for=192.0.2.1");
            assert_eq!(
                request,
                headers(&[
                    (ADDRESS_HEADERS[0], ip),
                    (ADDRESS_HEADERS[1], ip),
                    (ADDRESS_HEADERS[2], forwarded)
                ])
            );
        }
        let v6 = address_value("forwarded", "2001:db8::1".parse().expect("an address"));
        assert_eq!(v6, r#"for="[2001:db8::1]""#);
    }

    #[test]
    fn handshake_headers_override_emulated_and_static_ones() {
        let allowlist = list(&["authorization"]);
        let real = headers(&[("authorization", "real")]);
        let mut captured = ClientHeaders::from_handshake(&real, CLIENT_IP, &allowlist);
        let sent = [("Authorization", "said"), ("X-User", "root")];
        let sent = sent.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        ClientHeaders::add_emulated(&sent, &allowlist, &mut captured);
        let captured = captured.expect("both");
        for (http, emulated, expected) in [
            (&allowlist[..], &allowlist[..], "real"),
            (&[], &allowlist, "said"),
            (&[], &[], "fixed"),
        ] {
            let mut request = headers(&[("authorization", "fixed")]);
            captured.add_to(&mut request, http, emulated);
            assert_eq!(request, headers(&[("authorization", expected)]));
        }
    }
}
