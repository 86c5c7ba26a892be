//! Decides in development mode by which names clients may reach the node. Everybody can be every user there. A page of
//! another site whose name leads to this machine is of the node's own origin for a browser, so only the name gives it
//! away.
use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};

use super::frontend::{RefusedRequest, header_str};
use super::refusals::Cause;
use super::rules::Origins;
use crate::config::web_origin::normalize;

/// Ends of names that no site in the internet has.
const PRIVATE_SUFFIXES: [&str; 6] =
    [".localhost", ".local", ".internal", ".lan", ".home.arpa", ".test"];

/// The names by which clients may reach a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AllowedHosts {
    /// All.
    #[default]
    Any,
    /// Those of this machine alone.
    Loopback,
    /// Those that no site in the internet can have: addresses, and names of a private network.
    Private,
}

impl AllowedHosts {
    /// Refuses a request that names another host, unless `origins` list its pages. Browsers always name one.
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
            "in development mode, everybody can be every user, so clients may not reach this node as {host:?}: use \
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

/// Whether this name or address always leads to the machine on which it is asked for.
pub(super) fn is_loopback(name: &str) -> bool {
    let address = name.parse::<IpAddr>();
    name == "localhost"
        || name.ends_with(".localhost")
        || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Whether the pages of this host may connect.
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
    use crate::config::web_origin::OriginPattern;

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
        let pattern = OriginPattern::parse("https://*.tunnel.org").expect("it can match");
        let listed = &Origins::Listed(vec![pattern]);
        assert!(is_allowed(AllowedHosts::Loopback, listed, "a.tunnel.org"));
        assert!(!is_allowed(AllowedHosts::Loopback, listed, "a.tunnel.org.evil.org"));
        assert!(is_allowed(AllowedHosts::Loopback, &Origins::Any, "a.org"));
    }
}
