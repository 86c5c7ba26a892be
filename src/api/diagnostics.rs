//! A node's report for `orbweb doctor`, beside that for `orbweb status`. Everything here is cheap to tell,
//! because nodes also ask each other for their reports.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::ids::NodeName;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnostics {
    /// Its clock, in milliseconds of the Unix epoch.
    pub clock_ms: u64,
    /// The clock of the node that passes this report on, at the moment in which the report came.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heard_ms: Option<u64>,
    /// `client.connections_max`.
    pub clients_max: u64,
    /// The clients for which the node has open files.
    pub clients_reachable: u64,
    /// Seconds until the end of each certificate that comes from a file.
    pub certificates: BTreeMap<String, i64>,
    /// The links to other nodes.
    pub links: Vec<LinkDiagnostics>,
    /// TCP connections to other nodes, which tell of a death at once.
    pub lifelines: u64,
    /// The addresses that it dials in vain: a sentence for each, with the remedy.
    pub unreached: Vec<String>,
    /// A fingerprint for each table of settings that all nodes must agree on. Nodes with other settings have another
    /// one, and nobody without the cluster's secret can test guesses by them.
    pub settings: BTreeMap<String, String>,
}

/// One link, as the node at this end sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LinkDiagnostics {
    /// The node at the other end.
    pub to: NodeName,
    /// The time to there and back, in microseconds.
    pub rtt_us: u64,
    /// Bytes of the longest UDP packets that the path carries, as far as the link has found out.
    pub packet_bytes: u16,
}
