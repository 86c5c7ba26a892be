//! Imports the client and admin listen addresses, and their TLS and compression settings.
use std::net::SocketAddr;

use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::listen::{self, AdminEndpoints, parse_ip, parse_port};
use crate::values::{ValueKind, is_disabled, parse_bool, parse_string};

/// Centrifugo's default port.
const PORT_DEFAULT: u16 = 8000;
/// Longer strings are inline certificates or keys, not paths.
const PATH_BYTES_MAX: usize = 255;
const NO_TLS: &str = "`admin_listen`, which serves the server API, metrics and health checks, has no TLS: call it over http://, and keep it on a private network";
const NO_CLIENT_CA: &str = "Orbweb doesn't request client certificates, so anyone can try to connect: verify them in a proxy";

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
    let address = listen::import(host, port, PORT_DEFAULT, draft);
    let is_on = |key| source.get(key).is_some_and(|it| parse_bool(&it.value) == Some(true));
    let endpoints =
        AdminEndpoints { admin_page: is_on("admin.enabled"), metrics: is_on("prometheus.enabled") };
    listen::limit_admin_endpoints(&endpoints, draft);

    let Some((admin, from)) = admin_address(source, address, draft) else { return };
    draft.set("admin_listen", admin.to_string().into(), from);
    if let Some(tls) = internal_tls(source) {
        draft.note_breaking(&tls.name, NO_TLS);
    }
    if let Some(external) = source.get("http_api.external") {
        let reason = "the server API is served only on `admin_listen`: send calls there, or leave `admin_listen` out";
        draft.note_if_enabled(&external.name, &external.value, reason, true);
    }
}

/// Centrifugo's internal address, if it is separate from the client address, and the setting that defines it.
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
        port.map_or(clients.port(), |port| parse_port(port, PORT_DEFAULT, draft)),
    );
    let any_unspecified = [admin, clients].iter().any(|it| it.ip().is_unspecified());
    let is_shared =
        admin.port() == clients.port() && (any_unspecified || admin.ip() == clients.ip());
    (!is_shared).then_some((admin, &first.name))
}

/// The setting that enables TLS on Centrifugo's internal listener, if any. That listener inherits the client TLS
/// settings, unless they are marked as external.
fn internal_tls(source: &OldConfig) -> Option<&OldSetting> {
    let enabled =
        |key: &str| source.get(&format!("http_server.{key}")).filter(|it| !is_disabled(&it.value));
    let shared = || enabled("tls_autocert.enabled").or_else(|| enabled("tls.enabled"));
    let own = enabled("internal_tls.enabled");
    own.or_else(|| shared().filter(|_| enabled("tls_external").is_none()))
}

/// Imports the paths of the server certificate and its key. Centrifugo also accepts their contents inline.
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
