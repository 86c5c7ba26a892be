//! The methods of the server API for people who look at the cluster: `top`, `cluster_events` and `drain_node`. The
//! admin page and `orbweb top` show their results.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::error::ApiError;
use super::facts::NodeFacts;
use super::fields::Params;
use super::methods::*;
use super::question::{
    AskedNodes, BUSY, BusyChannel, ClusterEvent, ClusterQuestion, CrowdedChannel, EVENT, HISTORY,
    HistorySize, NodeSurvey, PROCESS, ProcessConnection, REFUSALS, ROOM, RefusalCount, SLOW,
    SlowClient, joined,
};

/// Entries in each list of `top`.
const TOP_MAX: usize = 20;
/// Events in an answer.
const EVENTS_MAX: usize = 100;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "top",
        right: Read,
        does: "Lists the busiest and largest channels, the slowest clients, and causes of refusals.",
        takes: &[],
        gives: TOP,
        run: run!(facts.top),
    },
    ApiMethod {
        name: "cluster_events",
        right: Read,
        does: "Tells what happened lately: joins, deaths, slots taken over, refusals.",
        takes: &[],
        gives: EVENTS,
        run: run!(facts.cluster_events),
    },
    ApiMethod {
        name: "drain_node",
        right: Manage,
        does: "Makes any node leave the cluster, and answers when it has begun to.",
        takes: &[&[need("node", Text, "The name of the node.")]],
        gives: &[need("node", Text, "Its name.")],
        run: run!(facts.drain_node),
    },
];

object! {
    /// Result of `top`. Each list begins with the greatest.
    #[derive(Default)]
    pub Top, TOP:
    busiest: Vec<BusyChannel> =
        need(List(&Object(BUSY), MANY), "Channels with the most publications.");
    rooms: Vec<CrowdedChannel> =
        need(List(&Object(ROOM), MANY), "Channels with the most subscribers.");
    histories: Vec<HistorySize> =
        need(List(&Object(HISTORY), MANY), "Channels with the largest histories.");
    slow_clients: Vec<SlowClient> =
        need(List(&Object(SLOW), MANY), "Clients with the most to read.");
    refusals: Vec<RefusalCount> = need(List(&Object(REFUSALS), MANY), "Why clients were refused.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    processes: Vec<ProcessConnection> =
        may(List(&Object(PROCESS), MANY), "Connections of your processes with the most commands.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = may(List(&Text, MANY), "Nodes that didn't answer: they aren't counted.");
}

object! {
    /// Result of `cluster_events`.
    pub ClusterEvents, EVENTS:
    events: Vec<ClusterEvent> = need(List(&Object(EVENT), MANY), "The latest first.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = may(List(&Text, MANY), "Nodes that didn't answer.");
}

/// Result of `drain_node`.
#[derive(Serialize)]
pub(super) struct DrainResult {
    node: String,
}

impl Top {
    /// Adds up what the nodes have told.
    fn of(surveys: Vec<NodeSurvey>, missing: Vec<String>) -> Self {
        let mut top = Self { missing, ..Self::default() };
        let mut busiest = BTreeMap::<String, u64>::new();
        let mut rooms = BTreeMap::<String, u64>::new();
        let mut refusals = BTreeMap::<String, RefusalCount>::new();
        for survey in surveys {
            for BusyChannel { channel, per_minute } in survey.busiest {
                *busiest.entry(channel).or_default() += per_minute;
            }
            for CrowdedChannel { channel, clients } in survey.rooms {
                *rooms.entry(channel).or_default() += clients;
            }
            for refused in survey.refusals {
                match refusals.get_mut(&refused.cause) {
                    Some(known) => add(known, refused),
                    None => drop(refusals.insert(refused.cause.clone(), refused)),
                }
            }
            top.processes.extend(survey.processes);
            top.histories.extend(survey.histories);
            top.slow_clients.extend(survey.slow_clients);
        }
        let busiest = busiest.into_iter();
        top.busiest =
            busiest.map(|(channel, per_minute)| BusyChannel { channel, per_minute }).collect();
        top.rooms = rooms
            .into_iter()
            .map(|(channel, clients)| CrowdedChannel { channel, clients })
            .collect();
        top.refusals = refusals.into_values().collect();
        greatest(&mut top.busiest, |it| it.per_minute);
        greatest(&mut top.rooms, |it| it.clients);
        greatest(&mut top.processes, |it| it.commands);
        greatest(&mut top.histories, |it| it.bytes);
        greatest(&mut top.slow_clients, |it| it.unread_bytes);
        greatest(&mut top.refusals, |it| (it.lately, it.count));
        top
    }
}

/// Adds the refusals of another node. The detail is that of the node with more of late.
fn add(known: &mut RefusalCount, more: RefusalCount) {
    if more.lately > known.lately || known.detail.is_empty() {
        known.detail = more.detail;
    }
    known.count += more.count;
    known.lately += more.lately;
}

fn greatest<T, K: Ord>(list: &mut Vec<T>, size: impl Fn(&T) -> K) {
    list.sort_by_key(|it| Reverse(size(it)));
    list.truncate(TOP_MAX);
}

impl dyn NodeFacts {
    async fn top(&self, _: Params<'_>) -> Result<Top, ApiError> {
        let (surveys, missing) = self.ask(ClusterQuestion::Survey, AskedNodes::All).await.read();
        Ok(Top::of(surveys.into_iter().map(|(_, survey)| survey).collect(), missing))
    }

    pub(super) async fn cluster_events(&self, _: Params<'_>) -> Result<ClusterEvents, ApiError> {
        let answers = self.ask(ClusterQuestion::Events, AskedNodes::All).await;
        let (told, missing) = answers.read::<Vec<ClusterEvent>>();
        let told = told.into_iter().flat_map(|(_, events)| events);
        Ok(ClusterEvents { events: joined(told, EVENTS_MAX), missing })
    }

    /// Asks a node to leave, which may be this one. Answers when it has begun to.
    async fn drain_node(&self, mut fields: Params<'_>) -> Result<DrainResult, ApiError> {
        let node: String = fields.required("node")?;
        fields.no_others()?;
        let answers = self.ask(ClusterQuestion::Leave, AskedNodes::Only(node.clone())).await;
        let (left, missing) = answers.read::<bool>();
        match (left.as_slice(), missing.as_slice()) {
            ([(node, true)], _) => Ok(DrainResult { node: node.to_string() }),
            ([], []) => Err(ApiError::BadRequest(format!("`node`: no node is named {node:?}"))),
            _ => Err(ApiError::NotAvailable(
                "the node doesn't answer: run `orbweb drain --node URL` with its own URL"
                    .to_owned(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(node: &str, clients: u64, lately: u64) -> NodeSurvey {
        let room = |channel: &str, clients| CrowdedChannel { channel: channel.to_owned(), clients };
        let refused = |cause: &str, lately| RefusalCount {
            cause: cause.to_owned(),
            fault: String::new(),
            count: 10,
            lately,
            detail: node.to_owned(),
        };
        NodeSurvey {
            busiest: vec![BusyChannel { channel: "a".to_owned(), per_minute: 60 }],
            rooms: vec![room("a", clients), room(node, 3)],
            refusals: vec![refused("origin", lately), refused("slow", 0)],
            ..NodeSurvey::default()
        }
    }

    #[test]
    fn what_nodes_tell_is_added_up_and_sorted() {
        let top = Top::of(vec![survey("n1", 2, 1), survey("n2", 2, 7)], vec!["n3".to_owned()]);
        assert_eq!(top.busiest, [BusyChannel { channel: "a".to_owned(), per_minute: 120 }]);
        let rooms: Vec<_> =
            top.rooms.iter().map(|room| (room.channel.as_str(), room.clients)).collect();
        assert_eq!(rooms, [("a", 4), ("n1", 3), ("n2", 3)]);
        let first = &top.refusals[0];
        assert_eq!((first.cause.as_str(), first.count, first.lately), ("origin", 20, 8));
        assert_eq!(first.detail, "n2", "that of the node with more of them");
        assert_eq!(top.missing, ["n3"]);
    }

    #[test]
    fn lists_end_somewhere() {
        let room = |n: u64| CrowdedChannel { channel: format!("c{n}"), clients: n };
        let survey = NodeSurvey { rooms: (0..90).map(room).collect(), ..NodeSurvey::default() };
        let top = Top::of(vec![survey], vec![]);
        assert_eq!((top.rooms.len(), top.rooms[0].clients), (TOP_MAX, 89));
    }
}
