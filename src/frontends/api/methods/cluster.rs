//! Server API methods for nodes: `info` in the format of Centrifugo's `cent` library, and Orbweb's own `status` and
//! `owner`, which the CLI calls.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::Api;
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::owners::OwnerClient;
use crate::params::Params;
use crate::report::{KeyPlacement, NODE_REF, NodeReport, REPORT};
use crate::schema::*;
use orbweb_config::ApiRight::Read;
use orbweb_delivery::interest::SEARCH_RESULTS_MAX;
use orbweb_protocol::channel::{CHANNEL_BYTES_MAX, Channel};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::pattern::Pattern;
use orbweb_protocol::peer::{ControlCommand, ControlResult};

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "channels",
        right: Read,
        summary: "Lists the channels that have subscribers.",
        params: &[&[optional(
            "pattern",
            CHANNEL,
            "A shell-style glob with `*`, `?`, `[ab]`, `[!ab]` and `{a,b}`.",
        )]],
        result: CHANNELS,
        run: run!(owners.active_channels),
    },
    ApiMethod {
        name: "info",
        right: Read,
        summary: "Counts clients, users and channels on each node.",
        params: &[],
        result: INFO,
        run: run!(info),
    },
    ApiMethod {
        name: "status",
        right: Read,
        summary: "Shows the state of the cluster.",
        params: &[],
        result: STATUS,
        run: run!(context.status),
    },
    ApiMethod {
        name: "owner",
        right: Read,
        summary: "Returns the node that owns a channel or a user.",
        params: &[&[required("key", CHANNEL, "The name of a channel or the id of a user.")]],
        result: &[
            required("slot", Unsigned, "The slot of the key."),
            required("owner", Json, "The slot's owner, or null."),
            required(
                "successors",
                List(&Object(NODE_REF), UNBOUNDED),
                "The next nodes on the ring.",
            ),
        ],
        run: run!(context.owner),
    },
];

object! {
    /// Result of `status`.
    pub ClusterStatus, STATUS:
    nodes: Vec<NodeReport> = required(List(&Object(REPORT), UNBOUNDED), "All nodes, starting with the responding one.");
}

object! {
    /// Result of `info`.
    pub(super) InfoResult, INFO:
    nodes: Vec<NodeInfo> = required(List(&Object(NODE), UNBOUNDED), "All nodes.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond and aren't counted.");
}

object! {
    /// Result of `channels`.
    pub(super) ChannelsResult, CHANNELS:
    channels: BTreeMap<String, ChannelInfo> =
        required(Map(&Object(CHANNEL_INFO)), "The channels, by name.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond and aren't counted.");
}

object! {
    /// A channel in the format of `cent`.
    #[derive(Default)]
    pub(super) ChannelInfo, CHANNEL_INFO:
    num_clients: u64 = required(Unsigned, "The number of subscribed clients.");
}

object! {
    /// A node in the format of `cent`.
    pub(super) NodeInfo, NODE:
    uid: String = required(Text, "The node's incarnation id.");
    name: String = required(Text, "The node name.");
    version: String = required(Text, "The Orbweb version.");
    num_clients: u64 = required(Unsigned, "The number of client connections.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    num_users: Option<u64> = optional(Unsigned, "The number of connected users.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    num_subs: Option<u64> = optional(Unsigned, "The number of subscriptions.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    num_channels: Option<u64> = optional(Unsigned, "Channels with subscribers on the node.");
    uptime: u64 = required(Unsigned, "Uptime in seconds.");
}

impl From<NodeReport> for NodeInfo {
    fn from(node: NodeReport) -> Self {
        Self {
            uid: node.incarnation.to_string(),
            name: node.name.to_string(),
            version: node.version,
            num_clients: node.connections,
            num_users: node.users,
            num_subs: node.subscriptions,
            num_channels: node.channels,
            uptime: node.uptime_s,
        }
    }
}

fn too_many_channels() -> ApiError {
    ApiError::LimitExceeded(format!(
        "more than {SEARCH_RESULTS_MAX} channels match on one node: use a narrower `pattern`"
    ))
}

impl Api {
    async fn info(&self, _: Params<'_>) -> Result<InfoResult, ApiError> {
        let (mut nodes, counts) = tokio::join!(
            self.context.cluster(),
            self.owners.control_all_nodes(ControlCommand::Count)
        );
        let (counts, missing) = counts?;
        let counts = counts.into_iter().filter_map(|(node, result)| match result {
            ControlResult::Count { users, subscriptions } => Some((node, (users, subscriptions))),
            _ => None,
        });
        let counts: BTreeMap<Incarnation, _> = counts.collect();
        for node in &mut nodes {
            if let Some((users, subscriptions)) = counts.get(&node.incarnation) {
                (node.users, node.subscriptions) = (Some(*users), Some(*subscriptions));
            }
        }
        Ok(InfoResult { nodes: nodes.into_iter().map(NodeInfo::from).collect(), missing })
    }
}

impl OwnerClient {
    /// Returns the channels that have subscribers on any node.
    async fn active_channels(&self, mut fields: Params<'_>) -> Result<ChannelsResult, ApiError> {
        let pattern: String = fields.optional("pattern")?.unwrap_or_default();
        if pattern.len() > CHANNEL_BYTES_MAX {
            // Each node matches the pattern against all of its channels.
            let length = pattern.len();
            return Err(ApiError::LimitExceeded(format!(
                "`pattern` has {length} bytes; at most {CHANNEL_BYTES_MAX} are allowed, as for channel names"
            )));
        }
        let invalid_pattern = |error| ApiError::BadRequest(format!("`pattern`: {error}"));
        Pattern::parse(&pattern).map_err(invalid_pattern)?;
        let (results, missing) =
            self.control_all_nodes(ControlCommand::Channels { pattern: pattern.into() }).await?;
        let mut channels: BTreeMap<String, ChannelInfo> = BTreeMap::new();
        for (_, result) in results {
            let ControlResult::Channels(summaries) = result else { continue };
            for summary in summaries.ok_or_else(too_many_channels)? {
                let info = channels.entry(summary.channel.to_string()).or_default();
                info.num_clients += u64::from(summary.clients);
            }
        }
        Ok(ChannelsResult { channels, missing })
    }
}

impl dyn NodeContext {
    async fn status(&self, _: Params<'_>) -> Result<ClusterStatus, ApiError> {
        Ok(ClusterStatus { nodes: self.cluster().await })
    }

    /// Returns the owner of a user or channel, and its successors on the ring. `#user` means the user.
    async fn owner(&self, mut fields: Params<'_>) -> Result<KeyPlacement, ApiError> {
        let key: String = fields.required("key")?;
        fields.reject_unknown()?;
        let channel = Channel::parse(&key)
            .map_err(|_| ApiError::BadRequest("`key` must have 1 to 255 bytes".to_owned()))?;
        Ok(self.locate(channel.key()).await)
    }
}
