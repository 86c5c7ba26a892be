//! Collects the diagnostics that this node reports to `orbweb doctor`.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use ring::hmac;

use super::config_changes::{changes, compare_namespace};
use super::shared::SharedHandles;
use crate::node::maintenance::backup_record::SharedBackupRecord;
use orbweb_api::{Diagnostics, LinkDiagnostics, NodeReport};
use orbweb_client::store::ClusterConditions;
use orbweb_config::settings::find_setting;
use orbweb_config::{Config, Namespace, SecretString};
use orbweb_gateway::ConnectionLimits;
use orbweb_gateway::socket::tls::Certificate;
use orbweb_protocol::time::WallClock;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_transport::identity::Validity;
use orbweb_transport::{DialFailure, LinkStatus, Peers};

/// The maximum number of unreachable addresses to report. The first few are enough for a diagnosis.
const UNREACHABLE_MAX: usize = 8;

/// The source of this node's diagnostics.
pub(super) struct SelfCheck {
    pub(super) faults: Faults,
    backup: SharedBackupRecord,
    wall: WallClock,
    clients_max: u64,
    /// The connection limit that the open file limit allows, at most `clients_max`.
    clients_effective_max: u64,
    certificate: Option<Arc<Certificate>>,
    fingerprints: ArcSwap<BTreeMap<String, String>>,
    api_keys_fingerprint: ArcSwapOption<String>,
}

impl SelfCheck {
    /// `certificate` is that of the client listener.
    pub(super) fn new(shared: &SharedHandles, certificate: Option<Arc<Certificate>>) -> Self {
        let config = &shared.config;
        let clients_max = config.client.connections_max;
        let limits =
            ConnectionLimits::for_file_limit(shared.client_files_max, clients_max as usize);
        Self {
            faults: shared.faults.clone(),
            backup: shared.backup.clone(),
            wall: shared.clocks.wall,
            clients_max: clients_max.into(),
            clients_effective_max: limits.connections_max as u64,
            certificate,
            fingerprints: ArcSwap::from_pointee(fingerprints(config)),
            api_keys_fingerprint: ArcSwapOption::from_pointee(api_keys_fingerprint(config)),
        }
    }

    /// Recomputes the fingerprints after a reload.
    pub(super) fn update_config(&self, config: &Config) {
        self.fingerprints.store(Arc::new(fingerprints(config)));
        self.api_keys_fingerprint.store(api_keys_fingerprint(config).map(Arc::new));
    }

    /// Records the arrival time in another node's report, so that the two clocks can be compared, and learns
    /// what that node knows about backups.
    pub(super) fn receive(&self, report: &mut NodeReport) {
        if let Some(diagnostics) = &mut report.checkup {
            diagnostics.heard_ms = Some(self.now_ms());
            if let Some(record) = &diagnostics.backup {
                self.backup.merge(record.clone());
            }
        }
    }

    pub(super) fn report(
        &self,
        peers: Option<&Peers>,
        links: &[LinkStatus],
        unreachable: &[DialFailure],
        conditions: &ClusterConditions,
        largest_database: Option<(u8, u64)>,
    ) -> Diagnostics {
        let now = (self.wall)();
        let certificates = self.certificates(peers);
        let fresh = certificates.iter().filter(|(_, validity)| !validity.expires_soon(now));

        let backup = self.backup.get();
        self.faults.update(Fault::BackupFailed, backup.as_ref().and_then(|it| it.error.as_ref()));

        Diagnostics {
            clock_ms: self.now_ms(),
            heard_ms: None,
            faults: self.faults.current(),
            backup,
            cross_slot: conditions.cross_slot_in_layout(),
            layout: conditions.layout().as_deref().cloned(),
            largest_database,
            clients_max: self.clients_max,
            clients_reachable: self.clients_effective_max,
            fresh_certificates: fresh.map(|(name, _)| name.clone()).collect(),
            certificates: certificates
                .into_iter()
                .map(|(name, validity)| (name, validity.seconds_left(now)))
                .collect(),
            links: links.iter().map(link_diagnostics).collect(),
            lifelines: peers.map_or(0, Peers::liveness_connection_count),
            unreached: unreachable.iter().take(UNREACHABLE_MAX).map(ToString::to_string).collect(),
            settings: BTreeMap::clone(&self.fingerprints.load()),
            api_keys_fingerprint: self.api_keys_fingerprint.load_full().as_deref().cloned(),
        }
    }

    /// The certificates that were loaded from files, with their names for operators.
    fn certificates(&self, peers: Option<&Peers>) -> Vec<(String, Validity)> {
        let for_peers = peers.into_iter().flat_map(Peers::certificate_validity);
        let for_clients = self.certificate.iter().flat_map(|it| it.validity());
        let named = |setting: &'static str| {
            move |it: Validity| (format!("{setting} ({})", it.certificate), it)
        };
        for_peers.map(named("tls.cert")).chain(for_clients.map(named("client.tls.cert"))).collect()
    }

    fn now_ms(&self) -> u64 {
        u64::try_from((self.wall)().as_millis()).unwrap_or(u64::MAX)
    }
}

fn link_diagnostics(link: &LinkStatus) -> LinkDiagnostics {
    LinkDiagnostics {
        to: link.id.name.clone(),
        rtt_us: u64::try_from(link.rtt.as_micros()).unwrap_or(u64::MAX),
        packet_bytes: link.mtu,
    }
}

/// Returns a fingerprint (a truncated HMAC) for each table of the configuration. Only non-default settings count, so a
/// newer node with more settings doesn't appear to differ.
fn fingerprints(config: &Config) -> BTreeMap<String, String> {
    let Some(secret) = &config.secret else { return BTreeMap::new() };
    let mut entries: Vec<(String, String)> = changes(&Config::default(), config);
    entries.retain(|(key, _)| match find_setting(key) {
        Some(setting) => setting.is_cluster_wide(),
        None => key.starts_with("channels.") || key.starts_with("inbox."),
    });
    for (name, namespace) in &config.channels.namespaces {
        entries.push((format!("namespaces.{name}"), String::new()));
        compare_namespace(
            &format!("namespaces.{name}"),
            Some(&Namespace::default()),
            Some(namespace),
            &mut entries,
        );
    }
    let unmasked = config.token.hmac_secret.iter().map(|secret| secret.expose().to_owned());
    entries.extend(unmasked.map(|secret| ("token.hmac_secret".to_owned(), secret)));
    let mut tables = BTreeMap::from([("secret".to_owned(), String::new())]);
    for (key, value) in entries {
        let table = key.split('.').next().unwrap_or_default().to_owned();
        writeln!(tables.entry(table).or_default(), "{key} = {value}")
            .expect("writing to a string never fails");
    }
    tables.into_iter().map(|(table, text)| (table, fingerprint(secret, text.as_bytes()))).collect()
}

/// Returns one fingerprint for the names and hashes of all API keys. The order of the keys doesn't count.
fn api_keys_fingerprint(config: &Config) -> Option<String> {
    let mut keys = config.api.keys.all();
    keys.sort_by_key(|key| key.hash);
    let mut data = b"api.keys\n".to_vec();
    for key in keys {
        data.extend([&key.hash[..], key.name.as_bytes(), b"\n"].concat());
    }
    Some(fingerprint(config.secret.as_ref()?, &data))
}

/// Returns a truncated HMAC. Nobody can test a guess of the data against it without the cluster secret.
fn fingerprint(secret: &SecretString, data: &[u8]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.expose().as_bytes()), data);
    tag.as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(secret: &str, token: &str) -> Config {
        let mut config = Config { secret: Some(SecretString::new(secret)), ..Config::default() };
        config.token.hmac_secret = Some(SecretString::new(token));
        config.channels.namespaces.insert("chat".to_owned(), Namespace::default());
        config
    }

    #[test]
    fn fingerprints_differ_by_table_and_ignore_the_node_name() {
        let one = fingerprints(&config("s", "t"));
        let mut other = config("s", "another");
        other.name = "n2".parse().expect("a name");
        let mut other = fingerprints(&other);
        assert_ne!(one["token"], other["token"]);
        other.insert("token".to_owned(), one["token"].clone());
        assert_eq!(one, other);
        let mut with_history = config("s", "t");
        with_history.channels.namespaces.entry("chat".to_owned()).or_default().history_size = 5;
        assert_ne!(one["namespaces"], fingerprints(&with_history)["namespaces"]);
        assert_ne!(one["secret"], fingerprints(&config("s2", "t"))["secret"]);
        assert!(
            fingerprints(&Config::default()).is_empty(),
            "a standalone node needs no fingerprints"
        );
    }

    #[test]
    fn the_same_number_of_different_api_keys_changes_only_their_own_fingerprint() {
        let with_keys = |secret: &str, keys: [&str; 2]| {
            let mut config = config(secret, "t");
            config.api.keys = keys.map(SecretString::new).to_vec().into();
            (fingerprints(&config), api_keys_fingerprint(&config).expect("it has a secret"))
        };
        let (tables, keys) = with_keys("s", ["a", "b"]);
        let (other_tables, other_keys) = with_keys("s", ["a", "c"]);
        assert_ne!(keys, other_keys);
        assert_eq!(tables, other_tables, "older nodes compute the tables from masked keys");
        assert_eq!(keys, with_keys("s", ["b", "a"]).1, "the order doesn't count");
        assert_ne!(keys, with_keys("s2", ["a", "b"]).1, "it depends on the cluster secret");
    }
}
