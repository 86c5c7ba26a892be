//! Imports the address that the old server listens on. All of them listen on every interface by default, unlike Orbweb.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::values::{parse_integer, parse_string};

const ADMIN_ENDPOINTS_EXPOSED: &str = "it also serves /admin and /metrics, and /metrics needs no key: if others can reach the port, set `admin_listen`, which moves them and the server API to a separate port";

/// Sets `listen`, and returns it.
pub(crate) fn import(
    host: Option<&OldSetting>,
    port: Option<&OldSetting>,
    default_port: u16,
    draft: &mut Draft,
) -> SocketAddr {
    let address = parse_address(host, port, default_port, draft);
    let mut names: Vec<&str> = [host, port].into_iter().flatten().map(|it| &*it.name).collect();
    names.dedup();
    let names = match names.is_empty() {
        true => format!("the default of {}", draft.server),
        false => names.join(", "),
    };
    draft.set("listen", address.to_string().into(), &names);
    address
}

/// Notes that the admin endpoints become reachable for clients.
pub(crate) fn note_admin_endpoints(clients: SocketAddr, draft: &mut Draft) {
    if !clients.ip().is_loopback() {
        draft.note("the port for clients", ADMIN_ENDPOINTS_EXPOSED, false);
    }
}

pub(crate) fn parse_address(
    host: Option<&OldSetting>,
    port: Option<&OldSetting>,
    default_port: u16,
    draft: &mut Draft,
) -> SocketAddr {
    SocketAddr::new(
        host.map_or(Ipv4Addr::UNSPECIFIED.into(), |host| parse_ip(host, draft)),
        port.map_or(default_port, |port| parse_port(port, default_port, draft)),
    )
}

/// Parses a host as an IP address. The only host name with a known address is localhost.
pub(crate) fn parse_ip(setting: &OldSetting, draft: &mut Draft) -> IpAddr {
    let host = parse_string(&setting.value).unwrap_or_default();
    let host = host.trim().trim_matches(['[', ']']);
    host.parse().unwrap_or_else(|_| {
        if host != "localhost" {
            let reason = "a node needs an IP address to listen on: put it in place of 127.0.0.1, which only this machine can reach";
            draft.note_breaking(&setting.name, reason);
        }
        Ipv4Addr::LOCALHOST.into()
    })
}

pub(crate) fn parse_port(setting: &OldSetting, default: u16, draft: &mut Draft) -> u16 {
    let port = parse_integer(&setting.value).and_then(|port| u16::try_from(port).ok());
    port.unwrap_or_else(|| {
        draft.note_breaking(&setting.name, "it isn't a port number, so the default port is used");
        default
    })
}
