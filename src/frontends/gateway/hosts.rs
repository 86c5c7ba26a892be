//! Checks the `Host` header in development mode, where any client can act as any user. This prevents DNS rebinding: if
//! another site's name resolves to this machine, a browser treats that site's web pages as same-origin, and only the
//! host name reveals the attack.
use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};

use super::headers::header_str;
use super::origin::{Origins, is_loopback};
use super::refusals::Cause;
use super::refused_request::RefusedRequest;
use orbweb_config::web_origin::normalize;

/// Domain suffixes that no public site has.
const PRIVATE_SUFFIXES: [&str; 6] =
    [".localhost", ".local", ".internal", ".lan", ".home.arpa", ".test"];

/// The host names under which clients may reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AllowedHosts {
    /// Any name.
    #[default]
    Any,
    /// Only loopback names and addresses.
    Loopback,
    /// Names that no public site can have: IP addresses and private domain names.
    Private,
}

impl AllowedHosts {
    /// Refuses a request for any other host, unless `origins` lists that host's origin. Browsers always send a host.
    pub(super) fn check(
        self,
        origins: &Origins,
        headers: &HeaderMap,
    ) -> Result<(), RefusedRequest> {
        let host = header_str(headers, header::HOST);
        if host.is_empty() || self.allows(host) || is_listed(origins, host) {
            return Ok(());
        }
        let message = format!(
            "in development mode, any client can act as any user, so clients may not reach this node as {host:?}: use \
             its IP address, or list the origin of that host in `client.allowed_origins`"
        );
        Err(RefusedRequest::new(StatusCode::FORBIDDEN, Cause::Origin, message))
    }

    fn allows(self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else { return self == Self::Any };
        let name =
            authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let address = name.parse::<IpAddr>().ok();
        match self {
            Self::Any => true,
            Self::Loopback => is_loopback(&name),
            Self::Private => {
                address.is_some()
                    || !name.contains('.')
                    || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
            }
        }
    }
}

/// Whether the origin of this host is allowed.
fn is_listed(origins: &Origins, host: &str) -> bool {
    let candidates = ["http", "https"].map(|scheme| normalize(&format!("{scheme}://{host}")));
    match origins {
        Origins::Any => true,
        Origins::SameHost => false,
        Origins::Listed(listed) => candidates
            .iter()
            .flatten()
            .any(|origin| listed.iter().any(|pattern| pattern.matches(origin))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_config::web_origin::OriginPattern;

    fn is_allowed(hosts: AllowedHosts, origins: &Origins, host: &str) -> bool {
        let headers = [(header::HOST, host.parse().expect("a header value"))];
        hosts.check(origins, &headers.into_iter().collect()).is_ok()
    }

    #[test]
    fn public_host_names_are_refused() {
        let same = &Origins::SameHost;
        for host in ["localhost:8000", "LOCALHOST.", "app.localhost", "127.0.0.1", "[::1]:8000"] {
            assert!(
                is_allowed(AllowedHosts::Loopback, same, host)
                    && is_allowed(AllowedHosts::Private, same, host),
                "{host}"
            );
        }
        for host in
            ["10.0.0.7:8000", "[fd00::1]", "orbweb:8000", "dev.local", "a.svc.cluster.local"]
        {
            assert!(
                !is_allowed(AllowedHosts::Loopback, same, host)
                    && is_allowed(AllowedHosts::Private, same, host),
                "{host}"
            );
        }
        for host in ["evil.org", "127.0.0.1.evil.org:8000", "localhost.evil.org", "evil.org:x"] {
            assert!(
                !is_allowed(AllowedHosts::Loopback, same, host)
                    && !is_allowed(AllowedHosts::Private, same, host),
                "{host}"
            );
            assert!(is_allowed(AllowedHosts::Any, same, host), "{host}");
        }
    }

    #[test]
    fn the_operator_may_list_a_host() {
        let pattern = OriginPattern::parse("https://*.tunnel.org").expect("a valid pattern");
        let listed = &Origins::Listed(vec![pattern]);
        assert!(is_allowed(AllowedHosts::Loopback, listed, "a.tunnel.org"));
        assert!(!is_allowed(AllowedHosts::Loopback, listed, "a.tunnel.org.evil.org"));
        assert!(is_allowed(AllowedHosts::Loopback, &Origins::Any, "a.org"));
    }
}
