//! Translates one Gateway into the settings of a listener: its address, protocol, heartbeat and certificate.
use toml::{Table, Value};

use super::source::{Gateway, short_name};
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::values::ValueKind;
use crate::{listen, placeholder};

/// Workerman's own protocols that nodes serve. The first is the default.
const PROTOCOLS: [&str; 4] = ["websocket", "tcp", "text", "frame"];
const PORT_DEFAULT: u16 = 8282;

/// The heartbeat: each setting, its property, and its type.
const HEARTBEAT: [(&str, &str, ValueKind); 3] = [
    ("ping_interval", "pingInterval", ValueKind::Seconds),
    ("ping_message", "pingData", ValueKind::String),
    ("pings_unanswered_max", "pingNotResponseLimit", ValueKind::Integer),
];

/// The settings of one listener.
#[derive(Default)]
pub(super) struct Listener {
    fields: Vec<Field>,
    /// `None` if only PHP can compute it.
    pub(super) port: Option<u16>,
}

struct Field {
    /// The key within the listener.
    key: &'static str,
    value: Value,
    old_name: String,
}

/// Whether nodes have the Gateway's protocol, as far as that is known without PHP.
pub(super) fn is_served(gateway: &Gateway) -> bool {
    let is_udp = gateway.keys.iter().any(|it| it.key == "transport" && it.value == "udp");
    !is_udp && protocol(gateway).is_none_or(|protocol| PROTOCOLS.contains(&&*protocol))
}

/// The scheme of the address, such as `websocket`.
fn scheme(gateway: &Gateway) -> Option<String> {
    let url = gateway.keys.given("listen")?.value.as_str()?;
    let scheme = url.split_once("://")?.0.trim();
    placeholder::find(&scheme.into()).is_none().then(|| scheme.to_ascii_lowercase())
}

/// The property `protocol` names a class, and overrides the scheme.
fn protocol(gateway: &Gateway) -> Option<String> {
    let class = gateway.keys.given("protocol").and_then(|it| it.value.as_str());
    let protocol =
        class.map(|it| short_name(it).to_ascii_lowercase()).or_else(|| scheme(gateway))?;
    Some(if protocol == "ssl" { "tcp".to_owned() } else { protocol })
}

impl Listener {
    pub(super) fn import(gateway: &Gateway, draft: &mut Draft) -> Self {
        let mut listener = Self::default();
        listener.import_address(gateway, draft);
        for (key, property, kind) in HEARTBEAT {
            listener.import_field(key, gateway.given(property, draft), kind, draft);
        }
        let transport = gateway.given("transport", draft);
        let transport = transport.and_then(|it| draft.read_string("gatewayworker.tls.cert", it));
        if [transport, scheme(gateway)].iter().flatten().any(|it| it == "ssl") {
            listener.import_certificate(gateway, draft);
        }
        listener
    }

    fn import_address(&mut self, gateway: &Gateway, draft: &mut Draft) {
        let setting = gateway.keys.given("listen");
        let url = setting.and_then(|it| it.value.as_str()).unwrap_or_default();
        let address =
            url.split_once("://").and_then(|(_, it)| it.trim_end_matches('/').rsplit_once(':'));
        let unknown = setting.and_then(|it| placeholder::find(&it.value)).map(placeholder::explain);
        let (Some((host, port)), None) = (address, &unknown) else {
            let cause = unknown
                .unwrap_or("it isn't an address such as websocket://0.0.0.0:8282".to_owned());
            let reason =
                format!("{cause}: set `listen` and `protocol` of this listener in the new file");
            return draft.note_breaking(&gateway.keys.name_of("listen"), &reason);
        };
        let name = gateway.keys.name_of("listen");
        let [host, port] = [host, port].map(|part| OldSetting::new(&name, part.into()));
        let address = listen::parse_address(Some(&host), Some(&port), PORT_DEFAULT, draft);
        self.port = Some(address.port());
        self.fields.push(Field {
            key: "listen",
            value: address.to_string().into(),
            old_name: name.clone(),
        });
        if let Some(protocol) = protocol(gateway).filter(|it| it != PROTOCOLS[0]) {
            self.fields.push(Field { key: "protocol", value: protocol.into(), old_name: name });
        }
    }

    fn import_certificate(&mut self, gateway: &Gateway, draft: &mut Draft) {
        let Some(certificate) = gateway.given("context.ssl.local_cert", draft) else {
            let reason = "it uses TLS, but the import found no `local_cert`: set `tls.cert` and `tls.key` of this listener in the new file";
            return draft.note_breaking(&gateway.name, reason);
        };
        // PHP looks for the key in the certificate's file by default.
        let key = gateway.given("context.ssl.local_pk", draft).unwrap_or(certificate);
        self.import_field("tls.cert", Some(certificate), ValueKind::String, draft);
        self.import_field("tls.key", Some(key), ValueKind::String, draft);
    }

    fn import_field(
        &mut self,
        key: &'static str,
        setting: Option<&OldSetting>,
        kind: ValueKind,
        draft: &mut Draft,
    ) {
        if let Some(setting) = setting
            && let Some(value) = draft.read(&format!("gatewayworker.{key}"), setting, kind)
        {
            self.fields.push(Field { key, value, old_name: setting.name.clone() });
        }
    }

    /// The first listener is `[gatewayworker]` itself. The others have the same keys, in a list.
    pub(super) fn add_to(self, draft: &mut Draft, is_first: bool) {
        let (mut table, mut tls) = (Table::new(), Table::new());
        for Field { key, value, old_name } in self.fields {
            let setting = format!("gatewayworker.{key}");
            if is_first {
                draft.set(&setting, value, &old_name);
            } else if let Some(allowed) = draft.schema.violated_rule(&setting, &value) {
                draft.note_breaking(
                    &old_name,
                    &format!("left out, because `{key}` must be {allowed}"),
                );
            } else if let Some(key) = key.strip_prefix("tls.") {
                tls.insert(key.to_owned(), value);
            } else {
                table.insert(key.to_owned(), value);
            }
        }
        if !tls.is_empty() {
            table.insert("tls".to_owned(), tls.into());
        }
        if !is_first {
            draft.append("gatewayworker.listeners", table.into());
        }
    }
}
