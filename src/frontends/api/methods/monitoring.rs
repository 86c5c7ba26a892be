//! Server API methods for operators: `top`, `cluster_events` and `drain_node`. The admin page and `orbweb top` display
//! their results.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{
    BUSY_CHANNEL, BusyChannel, ClusterEvent, ClusterQuery, EVENT, HISTORY_SIZE, HistorySize,
    LARGE_CHANNEL, LargeChannel, NodeStats, PROCESS_CONNECTION, ProcessConnection, QueryTarget,
    REFUSAL_COUNT, RefusalCount, SLOW_CLIENT, SlowClient, merge_events,
};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::{Manage, Read};

/// Maximum number of entries in each list of `top`.
const TOP_MAX: usize = 20;
/// Maximum number of events in a response.
const EVENTS_MAX: usize = 100;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "top",
        right: Read,
        summary: "Lists the busiest and largest channels, the slowest clients, and causes of refusals.",
        params: &[],
        result: TOP,
        run: run!(context.top),
    },
    ApiMethod {
        name: "cluster_events",
        right: Read,
        summary: "Lists recent events: node joins and failures, slot takeovers, refusals.",
        params: &[],
        result: EVENTS,
        run: run!(context.cluster_events),
    },
    ApiMethod {
        name: "drain_node",
        right: Manage,
        summary: "Drains any node of the cluster, and returns once the drain has started.",
        params: &[&[required("node", Text, "The name of the node.")]],
        result: &[required("node", Text, "The node name.")],
        run: run!(context.drain_node),
    },
];

object! {
    /// Result of `top`. Each list is in descending order.
    #[derive(Default)]
    pub Top, TOP:
    busiest: Vec<BusyChannel> =
        required(List(&Object(BUSY_CHANNEL), UNBOUNDED), "Channels with the most publications.");
    rooms: Vec<LargeChannel> =
        required(List(&Object(LARGE_CHANNEL), UNBOUNDED), "Channels with the most subscribers.");
    histories: Vec<HistorySize> =
        required(List(&Object(HISTORY_SIZE), UNBOUNDED), "Channels with the largest histories.");
    slow_clients: Vec<SlowClient> =
        required(List(&Object(SLOW_CLIENT), UNBOUNDED), "Clients with the largest backlogs.");
    refusals: Vec<RefusalCount> = required(List(&Object(REFUSAL_COUNT), UNBOUNDED), "Why clients were refused.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    processes: Vec<ProcessConnection> =
        optional(List(&Object(PROCESS_CONNECTION), UNBOUNDED), "Backend connections with the most commands.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    databases: Vec<DatabaseUsage> =
        optional(List(&Object(DATABASE_USAGE), UNBOUNDED), "The databases that have keys, by their memory.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond and aren't counted.");
}

object! {
    /// The size of a database of the Redis port.
    pub DatabaseUsage, DATABASE_USAGE:
    database: u8 = required(Unsigned, "The number of the database.");
    keys: u64 = required(Unsigned, "The number of keys.");
    bytes: u64 = required(Unsigned, "Their approximate memory usage, without replicas.");
}

object! {
    /// Result of `cluster_events`.
    pub ClusterEvents, EVENTS:
    events: Vec<ClusterEvent> = required(List(&Object(EVENT), UNBOUNDED), "The events, newest first.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond.");
}

/// Result of `drain_node`.
#[derive(Serialize)]
pub(super) struct DrainNodeResult {
    node: String,
}

impl Top {
    /// Aggregates the statistics of all nodes.
    fn aggregate(all_stats: Vec<NodeStats>, missing: Vec<String>) -> Self {
        let mut top = Self { missing, ..Self::default() };
        let mut busiest = BTreeMap::<String, u64>::new();
        let mut subscriber_counts = BTreeMap::<String, u64>::new();
        let mut refusals = BTreeMap::<String, RefusalCount>::new();
        for stats in all_stats {
            for BusyChannel { channel, per_minute } in stats.busiest {
                *busiest.entry(channel).or_default() += per_minute;
            }
            for LargeChannel { channel, clients } in stats.rooms {
                *subscriber_counts.entry(channel).or_default() += clients;
            }
            for refusal in stats.refusals {
                match refusals.get_mut(&refusal.cause) {
                    Some(total) => merge_refusals(total, refusal),
                    None => drop(refusals.insert(refusal.cause.clone(), refusal)),
                }
            }
            for usage in stats.databases {
                match top.databases.iter_mut().find(|total| total.database == usage.database) {
                    Some(total) => {
                        total.keys = total.keys.saturating_add(usage.keys);
                        total.bytes = total.bytes.saturating_add(usage.bytes);
                    }
                    None => top.databases.push(usage),
                }
            }
            top.processes.extend(stats.processes);
            top.histories.extend(stats.histories);
            top.slow_clients.extend(stats.slow_clients);
        }
        let busiest = busiest.into_iter();
        top.busiest =
            busiest.map(|(channel, per_minute)| BusyChannel { channel, per_minute }).collect();
        top.rooms = subscriber_counts
            .into_iter()
            .map(|(channel, clients)| LargeChannel { channel, clients })
            .collect();
        top.refusals = refusals.into_values().collect();
        keep_largest(&mut top.busiest, |it| it.per_minute);
        keep_largest(&mut top.rooms, |it| it.clients);
        keep_largest(&mut top.processes, |it| it.commands);
        keep_largest(&mut top.databases, |it| it.bytes);
        keep_largest(&mut top.histories, |it| it.bytes);
        keep_largest(&mut top.slow_clients, |it| it.unread_bytes);
        keep_largest(&mut top.refusals, |it| (it.lately, it.count));
        top
    }
}

/// Adds the refusals of another node. Keeps the detail from the node with more recent refusals.
fn merge_refusals(total: &mut RefusalCount, other: RefusalCount) {
    if other.lately > total.lately || total.detail.is_empty() {
        total.detail = other.detail;
    }
    total.count += other.count;
    total.lately += other.lately;
}

/// Sorts a list in descending order, and truncates it to [`TOP_MAX`] entries.
fn keep_largest<T, K: Ord>(list: &mut Vec<T>, size: impl Fn(&T) -> K) {
    list.sort_by_key(|it| Reverse(size(it)));
    list.truncate(TOP_MAX);
}

impl dyn NodeContext {
    async fn top(&self, _: Params<'_>) -> Result<Top, ApiError> {
        let (all_stats, missing) = self.query(ClusterQuery::Survey, QueryTarget::All).await.parse();
        Ok(Top::aggregate(all_stats.into_iter().map(|(_, stats)| stats).collect(), missing))
    }

    pub(super) async fn cluster_events(&self, _: Params<'_>) -> Result<ClusterEvents, ApiError> {
        let responses = self.query(ClusterQuery::Events, QueryTarget::All).await;
        let (events, missing) = responses.parse::<Vec<ClusterEvent>>();
        let events = events.into_iter().flat_map(|(_, events)| events);
        Ok(ClusterEvents { events: merge_events(events, EVENTS_MAX), missing })
    }

    /// Requests the drain of a node, which may be this one. Returns once the drain has started.
    async fn drain_node(&self, mut fields: Params<'_>) -> Result<DrainNodeResult, ApiError> {
        let node: String = fields.required("node")?;
        fields.reject_unknown()?;
        let responses = self.query(ClusterQuery::Leave, QueryTarget::Only(node.clone())).await;
        let (accepted, missing) = responses.parse::<bool>();
        match (accepted.as_slice(), missing.as_slice()) {
            ([(node, true)], _) => Ok(DrainNodeResult { node: node.to_string() }),
            ([], []) => Err(ApiError::BadRequest(format!("`node`: no node is named {node:?}"))),
            _ => Err(ApiError::NotAvailable(
                "the node doesn't respond: run `orbweb drain --node URL` with its own URL"
                    .to_owned(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_stats(node: &str, clients: u64, recent: u64) -> NodeStats {
        let large_channel =
            |channel: &str, clients| LargeChannel { channel: channel.to_owned(), clients };
        let refusal = |cause: &str, recent| RefusalCount {
            cause: cause.to_owned(),
            fault: String::new(),
            count: 10,
            lately: recent,
            detail: node.to_owned(),
        };
        NodeStats {
            busiest: vec![BusyChannel { channel: "a".to_owned(), per_minute: 60 }],
            rooms: vec![large_channel("a", clients), large_channel(node, 3)],
            refusals: vec![refusal("origin", recent), refusal("slow", 0)],
            ..NodeStats::default()
        }
    }

    #[test]
    fn node_statistics_are_summed_and_sorted() {
        let top = Top::aggregate(
            vec![node_stats("n1", 2, 1), node_stats("n2", 2, 7)],
            vec!["n3".to_owned()],
        );
        assert_eq!(top.busiest, [BusyChannel { channel: "a".to_owned(), per_minute: 120 }]);
        let rooms: Vec<_> = top
            .rooms
            .iter()
            .map(|large_channel| (large_channel.channel.as_str(), large_channel.clients))
            .collect();
        assert_eq!(rooms, [("a", 4), ("n1", 3), ("n2", 3)]);
        let first = &top.refusals[0];
        assert_eq!((first.cause.as_str(), first.count, first.lately), ("origin", 20, 8));
        assert_eq!(first.detail, "n2", "the detail comes from the node with more recent refusals");
        assert_eq!(top.missing, ["n3"]);
    }

    #[test]
    fn lists_are_truncated() {
        let large_channel = |n: u64| LargeChannel { channel: format!("c{n}"), clients: n };
        let stats =
            NodeStats { rooms: (0..90).map(large_channel).collect(), ..NodeStats::default() };
        let top = Top::aggregate(vec![stats], vec![]);
        assert_eq!((top.rooms.len(), top.rooms[0].clients), (TOP_MAX, 89));
    }
}
