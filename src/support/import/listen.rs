//! Imports the address that the old server listens on. All of them listen on every interface by default, unlike Orbweb.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::values::{parse_integer, parse_string};

/// Whether the old server had the endpoints that nodes serve beside the server API.
#[derive(Default)]
pub(crate) struct AdminEndpoints {
    pub(crate) admin_page: bool,
    pub(crate) metrics: bool,
}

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

/// Turns off the endpoints that the old server didn't have. Even a loopback address may be public, through a proxy.
pub(crate) fn limit_admin_endpoints(old: &AdminEndpoints, draft: &mut Draft) {
    let origin = format!("as in {}; set `admin_listen` before you turn it on", draft.server);
    for (key, is_served) in [("api.admin_page", old.admin_page), ("api.metrics", old.metrics)] {
        if !is_served {
            draft.set(key, false.into(), &origin);
        }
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
