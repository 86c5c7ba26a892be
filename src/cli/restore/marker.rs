//! A value in database 0 that exists while a restore is incomplete. By it, the next attempt recognizes the cluster's
//! data as its own, on whichever machine it runs.
use anyhow::Context as _;
use serde_json::json;

use crate::cli::backup::cluster::Cluster;
use orbweb_protocol::backup::RESTORE_MARKER_PREFIX;

pub(super) struct Marker<'a> {
    cluster: &'a Cluster,
    key: String,
}

impl<'a> Marker<'a> {
    pub(super) fn new(cluster: &'a Cluster, backup: u128) -> Self {
        Self { cluster, key: format!("{RESTORE_MARKER_PREFIX}{backup:032x}") }
    }

    pub(super) fn exists(&self) -> anyhow::Result<bool> {
        Ok(self.cluster.call("value_get", &json!({"key": self.key}))?["found"] == true)
    }

    /// Stores the time of this attempt, unless it isn't the first. Returns the time of the first.
    pub(super) fn set_if_absent(&self, now_ms: u64) -> anyhow::Result<u64> {
        let body = json!({"key": self.key, "value": now_ms.to_string(), "if_absent": true});
        self.cluster.call("value_set", &body)?;
        let stored = self.cluster.call("value_get", &json!({"key": self.key}))?;
        let time_ms = stored["value"].as_str().and_then(|text| text.parse().ok());
        time_ms.with_context(|| format!("another client has changed the value {}", self.key))
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        self.cluster.call("value_delete", &json!({"key": self.key})).map(drop)
    }
}
