//! The checks of `orbweb doctor`, each of which has some health rules.

/// A check of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Precedes each of its findings.
    pub name: &'static str,
    /// The message if it has no finding.
    pub ok_message: &'static str,
}

const fn topic(name: &'static str, ok_message: &'static str) -> Topic {
    Topic { name, ok_message }
}

pub(super) const NODES: Topic = topic("nodes", "all respond and are serving");
pub(super) const QUORUM: Topic =
    topic("quorum", "the members are enough to serve, also after restarts");
pub(super) const VALUES: Topic = topic("values", "no slot is missing its replicas");
pub(super) const CAPACITY: Topic = topic("capacity", "no limit keeps valid requests out");
pub(super) const LAYOUT: Topic = topic("layout", "it suits the databases and their scripts");
pub(super) const LINKS: Topic = topic("links", "every node reaches every other");
pub(super) const LIVENESS: Topic =
    topic("liveness connections", "TCP also works between all nodes");
pub(super) const PATH_MTU: Topic =
    topic("path MTU", "the network carries packets of the usual size");
pub(super) const CLOCKS: Topic = topic("clocks", "they are in sync");
pub(super) const CERTIFICATES: Topic = topic("certificates", "none expires soon");
pub(super) const OPEN_FILES: Topic = topic("open files", "there are enough for all clients");
pub(super) const SETTINGS: Topic =
    topic("settings", "cluster-wide settings are equal on all nodes");
pub(super) const REPLICATION: Topic = topic("replication", "all data is on enough nodes");
pub(super) const ZONES: Topic = topic("zones", "they are balanced, or not configured");
pub(super) const DISKS: Topic = topic("disks", "all configured data directories are being written");
pub(super) const VERSIONS: Topic = topic("versions", "all nodes run the same version");
pub(super) const SERVICES: Topic = topic("other services", "none has reported a failure");
pub(super) const LOGS: Topic = topic("logs", "nothing else needs attention");
