//! Gathers what this node tells `orbweb doctor` of itself.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ring::hmac;

use super::reload::changes::{changes, compare};
use crate::api::{Checkup, LinkCheckup, NodeReport};
use crate::config::{Config, Namespace};
use crate::gateway::Limits;
use crate::gateway::socket::tls::Certificate;
use crate::peers::{LinkStatus, Peers};
use crate::protocol::time::WallClock;

/// The tables and settings that must be the same on all nodes, beside the options of channels.
const SHARED: &[&str] = &[
    "session.",
    "token.",
    "api.",
    "hooks",
    "events.",
    "pusher.",
    "redis.sentinel_name",
    "processes.shared_namespace",
    "message_max",
    "degraded",
    "partition",
    "client.allow",
    "client.connect_hook",
    "client.refresh_hook",
    "client.rpc_hook",
    "client.send_hook",
];
/// Most addresses that are told: the first ones say enough.
const UNREACHED_MAX: usize = 8;

/// See the module.
pub(super) struct SelfCheck {
    wall: WallClock,
    clients_max: u64,
    clients_reachable: u64,
    certificate: Option<Arc<Certificate>>,
    settings: ArcSwap<BTreeMap<String, String>>,
}

impl SelfCheck {
    /// `files`: how many files clients may have open. `certificate`: the one that they see.
    pub(super) fn new(
        config: &Config,
        files: usize,
        certificate: Option<Arc<Certificate>>,
        wall: WallClock,
    ) -> Self {
        let clients_max = config.client.connections_max;
        let limits = Limits::within(files, clients_max as usize);
        Self {
            wall,
            clients_max: clients_max.into(),
            clients_reachable: limits.connections_max as u64,
            certificate,
            settings: ArcSwap::from_pointee(fingerprints(config)),
        }
    }

    /// Tells the settings of another configuration from now on.
    pub(super) fn follow(&self, config: &Config) {
        self.settings.store(Arc::new(fingerprints(config)));
    }

    /// Notes in another node's report when it came, so that both clocks can be compared.
    pub(super) fn hear(&self, report: &mut NodeReport) {
        if let Some(checkup) = &mut report.checkup {
            checkup.heard_ms = Some(self.now_ms());
        }
    }

    pub(super) fn report(&self, peers: Option<&Peers>, links: &[LinkStatus]) -> Checkup {
        let named = |place: &'static str| {
            move |(certificate, left): (&str, i64)| (format!("{place} ({certificate})"), left)
        };
        let of_links = peers.map(Peers::certificates).unwrap_or_default();
        let of_clients = self.certificate.as_ref().map(|it| it.seconds_left()).unwrap_or_default();
        let of_clients = of_clients.into_iter().map(named("client.tls.cert"));
        let unreached = peers.map(Peers::unreached).unwrap_or_default();
        Checkup {
            clock_ms: self.now_ms(),
            heard_ms: None,
            clients_max: self.clients_max,
            clients_reachable: self.clients_reachable,
            certificates: of_links.into_iter().map(named("tls.cert")).chain(of_clients).collect(),
            links: links.iter().map(of_link).collect(),
            lifelines: peers.map_or(0, |peers| peers.stats().lifelines),
            unreached: unreached.iter().take(UNREACHED_MAX).map(ToString::to_string).collect(),
            settings: BTreeMap::clone(&self.settings.load()),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from((self.wall)().as_millis()).unwrap_or(u64::MAX)
    }
}

fn of_link(link: &LinkStatus) -> LinkCheckup {
    LinkCheckup {
        to: link.id.name.clone(),
        rtt_us: u64::try_from(link.rtt.as_micros()).unwrap_or(u64::MAX),
        packet_bytes: link.packet_bytes,
    }
}

/// The fingerprints, by table. Only settings that differ from their defaults count, so a node of a later version, which
/// has more of them, isn't taken for a different one.
fn fingerprints(config: &Config) -> BTreeMap<String, String> {
    let Some(secret) = &config.secret else { return BTreeMap::new() };
    let mut found: Vec<(String, String)> = changes(&Config::default(), config);
    let is_shared =
        |key: &str| SHARED.iter().any(|it| key.starts_with(it)) && !key.ends_with("_file");
    found.retain(|(key, _)| {
        is_shared(key) || key.starts_with("channels.") || key.starts_with("inbox.")
    });
    for (name, namespace) in &config.channels.namespaces {
        found.push((format!("namespaces.{name}"), String::new()));
        compare(
            &format!("namespaces.{name}"),
            Some(&Namespace::default()),
            Some(namespace),
            &mut found,
        );
    }
    let shown = config.token.hmac_secret.iter().map(|secret| secret.expose().to_owned());
    found.extend(shown.map(|secret| ("token.hmac_secret".to_owned(), secret)));
    let mut tables = BTreeMap::from([("secret".to_owned(), String::new())]);
    for (key, value) in found {
        let table = key.split('.').next().unwrap_or_default().to_owned();
        writeln!(tables.entry(table).or_default(), "{key} = {value}").expect("a text takes all");
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.expose().as_bytes());
    let print = |text: String| {
        let tag = hmac::sign(&key, text.as_bytes());
        tag.as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    };
    tables.into_iter().map(|(table, text)| (table, print(text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SecretText;

    fn config(secret: &str, token: &str) -> Config {
        let mut config = Config { secret: Some(SecretText::new(secret)), ..Config::default() };
        config.token.hmac_secret = Some(SecretText::new(token));
        config.channels.namespaces.insert("chat".to_owned(), Namespace::default());
        config
    }

    #[test]
    fn tables_that_differ_have_other_fingerprints_and_names_of_nodes_do_not_count() {
        let one = fingerprints(&config("s", "t"));
        let mut other = config("s", "another");
        other.name = "n2".parse().expect("a name");
        let mut other = fingerprints(&other);
        assert_ne!(one["token"], other["token"]);
        other.insert("token".to_owned(), one["token"].clone());
        assert_eq!(one, other);
        let mut wider = config("s", "t");
        wider.channels.namespaces.entry("chat".to_owned()).or_default().history_size = 5;
        assert_ne!(one["namespaces"], fingerprints(&wider)["namespaces"]);
        assert_ne!(one["secret"], fingerprints(&config("s2", "t"))["secret"]);
        assert!(fingerprints(&Config::default()).is_empty(), "a node alone agrees with itself");
    }
}
