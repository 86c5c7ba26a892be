//! The diagnostics of a node for `orbweb doctor`, which extend its report for `orbweb status`. Everything here must be
//! cheap to compute, because nodes also request each other's reports.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::BackupRecord;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::value::ClusterLayout;

/// The data about one node that `orbweb doctor` checks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnostics {
    /// The node's clock, in Unix milliseconds.
    pub clock_ms: u64,
    /// The clock of the node that forwards this report, at the time it received the report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heard_ms: Option<u64>,
    /// `client.connections_max`.
    pub clients_max: u64,
    /// How many clients the node's open file limit allows.
    pub clients_reachable: u64,
    /// Seconds until expiry, for each certificate that was loaded from a file.
    pub certificates: BTreeMap<String, i64>,
    /// Those that aren't due for renewal. A short-lived one may have only hours left.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub fresh_certificates: BTreeSet<String>,
    /// The links to other nodes.
    pub links: Vec<LinkDiagnostics>,
    /// The number of liveness connections: TCP connections to other nodes that reveal a crash immediately.
    pub lifelines: u64,
    /// The addresses that the node fails to dial: one sentence each, with the remedy.
    pub unreached: Vec<String>,
    /// A fingerprint of each table of settings that must match on all nodes. Different settings give different
    /// fingerprints, and nobody can brute-force the settings from them without the cluster secret.
    pub settings: BTreeMap<String, String>,
    /// A fingerprint of the API keys, which `settings` covers only in masked form. Older versions send none. It is a
    /// separate field, because an entry of `settings` that only some nodes have counts as a difference.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_keys_fingerprint: Option<String>,
    /// How many scripts and moves of its clients have used keys of several slots.
    pub cross_slot: u64,
    /// The largest whole database on the node that has no cache, and its share of `values.memory_max` in percent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_database: Option<(u8, u64)>,
    /// The layout of the keys, if the node knows one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<ClusterLayout>,
    /// The cause of each of its [faults](orbweb_runtime::faults).
    #[serde(rename = "logged", skip_serializing_if = "BTreeMap::is_empty")]
    pub faults: BTreeMap<String, String>,
    /// What it knows about scheduled backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRecord>,
}

/// One link, as seen by the reporting node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkDiagnostics {
    /// The node at the other end.
    pub to: NodeName,
    /// The round-trip time in microseconds.
    pub rtt_us: u64,
    /// The path MTU discovered so far: the largest UDP packet in bytes.
    pub packet_bytes: u16,
}
