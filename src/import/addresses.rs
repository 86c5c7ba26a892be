//! The addresses on which a node listens, one for everybody and one for operators, and how bytes travel there.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::draft::Draft;
use super::old_config::{OldConfig, OldSetting};
use super::values::{ValueKind, is_disabled, parse_integer, parse_string};

/// Where Centrifugo listens unless it is told otherwise.
const PORT_DEFAULT: u16 = 8000;
/// Longer texts are certificates or keys, not paths.
const PATH_BYTES_MAX: usize = 255;
const ANY_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// Settings that switch pages for operators on.
const ADMIN_ENDPOINTS: [&str; 2] = ["admin.enabled", "prometheus.enabled"];
/// The usual port for operators, and another one if clients have that.
const ADMIN_PORTS: [u16; 2] = [9000, 9001];
const ADMIN_ENDPOINTS_EXPOSED: &str = "/admin and /metrics answer here, too, and /metrics needs no key: if others can reach the port, set `admin_listen`, which gives them and the server API a port of their own";
const NO_TLS: &str = "`admin_listen`, where the server API, metrics and health checks are, has no TLS: call it by http://, and keep it on a private network";
const NO_CLIENT_CA: &str = "clients aren't asked for certificates, so anybody may try to connect: let a proxy ask for them";

pub(super) fn import(source: &OldConfig, draft: &mut Draft) {
    import_certificate(source, draft);
    for (part, key, kind) in [
        ("compression", "client.compression", ValueKind::Bool),
        ("compression_min_size", "client.compression_min", ValueKind::Integer),
    ] {
        let setting = source.get(&format!("websocket.{part}"));
        if let Some(setting) = setting.filter(|setting| !is_disabled(&setting.value)) {
            draft.import_value(key, &setting.name, &setting.value, kind);
        }
    }
    let setting = |key: &str| {
        let setting = source.get(&format!("http_server.{key}"));
        setting.filter(|setting| !is_disabled(&setting.value))
    };
    let (host, port) = (setting("address"), setting("port"));
    let address = SocketAddr::new(
        host.map_or(ANY_ADDRESS, |host| parse_ip(host, draft)),
        port.map_or(PORT_DEFAULT, |port| parse_port(port, draft)),
    );
    let names: Vec<&str> =
        [host, port].into_iter().flatten().map(|setting| &*setting.name).collect();
    let names = match names.is_empty() {
        true => "as Centrifugo listens unless told otherwise".to_owned(),
        false => names.join(", "),
    };
    draft.set("listen", address.to_string().into(), &names);
    let (admin, from) = match admin_address(source, address, draft) {
        Some((admin, from)) => (admin, from),
        None => {
            match ADMIN_ENDPOINTS
                .iter()
                .find_map(|key| source.get(key).filter(|it| is_disabled(&it.value)))
            {
                Some(disabled) => {
                    (separate_admin_address(address, disabled, draft), &*disabled.name)
                }
                None => return note_exposed_endpoints(source, address, draft),
            }
        }
    };
    draft.set("admin_listen", admin.to_string().into(), from);
    if let Some(tls) = internal_tls(source) {
        draft.note_breaking(&tls.name, NO_TLS);
    }
    if let Some(external) = source.get("http_api.external") {
        let reason = "the server API is at `admin_listen` alone: send calls there, or leave `admin_listen` out";
        draft.note_if_enabled(&external.name, &external.value, reason, true);
    }
}

/// The address for operators, if Centrifugo has another one for them, and the setting that says so.
fn admin_address<'a>(
    source: &'a OldConfig,
    clients: SocketAddr,
    draft: &mut Draft,
) -> Option<(SocketAddr, &'a str)> {
    let setting = |key: &str| source.get(key).filter(|setting| !is_disabled(&setting.value));
    let host = setting("http_server.internal_address");
    let port = setting("http_server.internal_port");
    let first = port.or(host)?;
    let admin = SocketAddr::new(
        host.map_or(clients.ip(), |host| parse_ip(host, draft)),
        port.map_or(clients.port(), |port| parse_port(port, draft)),
    );
    let any_unspecified = [admin, clients].iter().any(|it| it.ip().is_unspecified());
    let is_shared =
        admin.port() == clients.port() && (any_unspecified || admin.ip() == clients.ip());
    (!is_shared).then_some((admin, &first.name))
}

/// The address for operators alone, where Centrifugo had nothing for them. `disabled` is the setting that says so.
fn separate_admin_address(
    clients: SocketAddr,
    disabled: &OldSetting,
    draft: &mut Draft,
) -> SocketAddr {
    let port = ADMIN_PORTS.into_iter().find(|port| *port != clients.port());
    let admin = SocketAddr::new(clients.ip(), port.unwrap_or_default());
    draft.note_breaking(&disabled.name, &format!(
        "/admin and /metrics can't be switched off, so they have a port of their own, {}, with the server API: let your services call it there, and keep clients away",
        admin.port()
    ));
    admin
}

/// Notes what others reach that Centrifugo only serves if it is told to.
fn note_exposed_endpoints(source: &OldConfig, clients: SocketAddr, draft: &mut Draft) {
    if !clients.ip().is_loopback() && ADMIN_ENDPOINTS.iter().any(|key| source.get(key).is_none()) {
        draft.note("the port for clients", ADMIN_ENDPOINTS_EXPOSED, false);
    }
}

/// The settings that give the listener for operators TLS in Centrifugo, if it has any: the same as for clients, unless that is
/// for them alone.
fn internal_tls(source: &OldConfig) -> Option<&OldSetting> {
    let enabled =
        |key: &str| source.get(&format!("http_server.{key}")).filter(|it| !is_disabled(&it.value));
    let shared = || enabled("tls_autocert.enabled").or_else(|| enabled("tls.enabled"));
    let own = enabled("internal_tls.enabled");
    own.or_else(|| shared().filter(|_| enabled("tls_external").is_none()))
}

/// Takes the files of the certificate that clients see. Centrifugo also takes what is in such files.
fn import_certificate(source: &OldConfig, draft: &mut Draft) {
    let setting = |part: &str| {
        let setting = source.get(&format!("http_server.tls.{part}"));
        setting.filter(|setting| !is_disabled(&setting.value))
    };
    if setting("enabled").is_none() {
        return;
    }
    if let Some(client_ca) = ["client_ca_pem", "client_ca"].into_iter().find_map(setting) {
        draft.note_breaking(&client_ca.name, NO_CLIENT_CA);
    }
    for (part, key) in [("cert", "client.tls.cert"), ("key", "client.tls.key")] {
        let Some(file) = setting(&format!("{part}_pem")).or(setting(part)) else { continue };
        match parse_string(&file.value) {
            Some(text) if text.len() > PATH_BYTES_MAX || text.contains('\n') => {
                draft.note_breaking(
                    &file.name,
                    &format!("put it into a file, and name that in `{key}`"),
                );
            }
            _ => draft.import_value(key, &file.name, &file.value, ValueKind::String),
        }
    }
}

/// The IP address of a host. Of names, only the one for this machine has one that is certain.
fn parse_ip(setting: &OldSetting, draft: &mut Draft) -> IpAddr {
    let host = parse_string(&setting.value).unwrap_or_default();
    let host = host.trim().trim_matches(['[', ']']);
    host.parse().unwrap_or_else(|_| {
        if host != "localhost" {
            let reason = "a node listens on an IP address: put it in place of 127.0.0.1, which only this machine reaches";
            draft.note_breaking(&setting.name, reason);
        }
        Ipv4Addr::LOCALHOST.into()
    })
}

fn parse_port(setting: &OldSetting, draft: &mut Draft) -> u16 {
    let port = parse_integer(&setting.value).and_then(|port| u16::try_from(port).ok());
    port.unwrap_or_else(|| {
        draft.note_breaking(
            &setting.name,
            "it isn't the number of a port, so the usual one was taken",
        );
        PORT_DEFAULT
    })
}
