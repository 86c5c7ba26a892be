//! Keeps the metrics and the admin page from the Internet while they share the clients' port. The metrics need no key,
//! and a login form invites guesses. The server API stays: each call has a key, and backends may run anywhere.
use std::net::IpAddr;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};

use orbweb_config::Config;
use orbweb_gateway::ClientAddress;

const REFUSAL: &str = "this port serves clients, so it serves the metrics and the admin page only to private \
                       addresses: set `admin_listen`, and use that port\n";

/// Restricts these routes if other machines reach them at `listen`.
pub(super) fn restrict(admin: Router, config: &Config) -> Router {
    let own = config.listen.ip().to_canonical();
    if config.admin_listen.is_some() || own.is_loopback() {
        return admin;
    }
    admin.route_layer(from_fn_with_state(own, refuse_public_clients))
}

async fn refuse_public_clients(
    State(own): State<IpAddr>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let is_restricted = path == "/metrics" || path.starts_with("/admin");
    let client = request.extensions().get::<ClientAddress>().map(|it| it.0.to_canonical());

    if is_restricted && !client.is_some_and(|client| client == own || is_private(client)) {
        return (StatusCode::FORBIDDEN, REFUSAL).into_response();
    }
    next.run(request).await
}

/// Whether the Internet doesn't route this address.
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            // 100.64.0.0/10, in which VPNs and some Kubernetes networks are.
            let is_shared = matches!(v4.octets(), [100, 64..=127, ..]);
            v4.is_loopback() || v4.is_private() || v4.is_link_local() || is_shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_networks_of_both_families_are_recognized() {
        let is_private = |address: &str| is_private(address.parse().expect("an address"));
        for address in ["127.0.0.1", "10.1.2.3", "172.17.0.1", "100.64.0.1", "::1", "fd00::1"] {
            assert!(is_private(address), "{address}");
        }
        for address in ["198.51.100.7", "172.32.0.1", "100.128.0.1", "2001:db8::1"] {
            assert!(!is_private(address), "{address}");
        }
    }
}
