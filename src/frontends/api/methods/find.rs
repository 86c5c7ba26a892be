//! The `find` method: shows everything about a user or a channel, with hints on why messages may not arrive. It runs
//! the queries of several other methods concurrently, and asks each node for additional details.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::connections::CONNECTION_INFO;
use super::{ApiMethod, run};
use crate::Api;
use crate::cluster_query::{
    ClusterQuery, FindResponse, QueryTarget, SubscribedClient, UserIncident,
};
use crate::error::ApiError;
use crate::owners::OwnerClient;
use crate::params::Params;
use crate::report::{KeyPlacement, NodeReport};
use crate::schema::*;
use orbweb_config::ApiRight::Read;
use orbweb_protocol::channel::{CHANNEL_BYTES_MAX, Channel};
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::pattern::escape;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, ControlCommand, ControlResult};

mod hints;
mod history_tail;
mod search_text;

use history_tail::HistoryTail;
use search_text::SearchText;

/// Maximum number of similar names.
const SIMILAR_MAX: usize = 20;
/// Maximum number of listed subscribers.
const SUBSCRIBERS_MAX: usize = 50;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "find",
    right: Read,
    summary: "Shows a user or a channel, and why messages may not arrive.",
    params: &[&[required("name", CHANNEL, "The id of a user or the name of a channel.")]],
    result: &[
        optional("owner", Text, "The owner node."),
        required(
            "followers",
            List(&Text, UNBOUNDED),
            "The followers, which store replicas for the owner.",
        ),
        optional("user", Object(USER_DETAILS), "The user with this id, if any."),
        optional(
            "channel",
            Object(CHANNEL_DETAILS),
            "The channel with this name, if it is in use.",
        ),
        required(
            "unused",
            Bool,
            "Whether this is a valid channel name that is not known to be in use.",
        ),
        required(
            "similar",
            List(&Text, UNBOUNDED),
            "If nothing was found, names that contain this one.",
        ),
        required(
            "hints",
            List(&Text, UNBOUNDED),
            "Possible reasons why messages don't arrive, as sentences.",
        ),
        optional("missing", List(&Text, UNBOUNDED), "Nodes that didn't respond."),
    ],
    run: run!(find),
}];
const USER_DETAILS: &[FieldSpec] = &[
    required("user", Text, "The id of the user."),
    required("online", Bool, "Whether the user is connected."),
    optional("last_seen_ms_ago", Unsigned, "Milliseconds since the user was last online."),
    required(
        "connections",
        List(&Object(CONNECTION_INFO), UNBOUNDED),
        "The connections, as returned by `connections`.",
    ),
    optional(
        "inbox",
        Object(HISTORY_TAIL),
        "The latest messages to the user, if inboxes have a history.",
    ),
];
const HISTORY_TAIL: &[FieldSpec] = &[
    required("offset", Unsigned, "The offset of the last publication."),
    required(
        "publications",
        Json,
        "The latest publications as returned by `history`, newest first.",
    ),
];
const CHANNEL_DETAILS: &[FieldSpec] = &[
    required("channel", Text, "The channel name."),
    required("clients", Unsigned, "The number of subscribers."),
    required("nodes", Map(&Unsigned), "The number of subscribers per node."),
    required("subscribers", List(&Object(SUBSCRIBER), UNBOUNDED), "A sample of the subscribers."),
    optional("offset", Unsigned, "The offset of the last publication."),
    optional(
        "publications",
        Json,
        "The latest publications as returned by `history`, newest first.",
    ),
];
const SUBSCRIBER: &[FieldSpec] = &[
    required("user", Text, "The user id."),
    required("client", Text, "The id of the connection."),
    required("node", Text, "The node name."),
];

/// Result of `find`.
#[derive(Serialize)]
pub(super) struct FindResult {
    /// The owner of the name's slot. `None` while too few nodes serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    /// The followers, which store replicas for the owner.
    followers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<UserDetails>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<ChannelDetails>,
    /// Whether this is a valid channel name that is not known to be in use.
    unused: bool,
    /// Users and channels whose names contain this one.
    similar: Vec<String>,
    /// Possible reasons why messages don't arrive, one sentence each.
    hints: Vec<String>,
    /// Nodes that didn't respond. Their clients aren't counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

/// A user who is or recently was connected, or for whom the cluster stores data.
#[derive(Serialize)]
struct UserDetails {
    user: String,
    online: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen_ms_ago: Option<u64>,
    /// The connections, as returned by `connections`.
    connections: Vec<Box<RawValue>>,
    /// The latest messages to the user. `None` if inboxes have no history.
    #[serde(skip_serializing_if = "Option::is_none")]
    inbox: Option<HistoryTail>,
}

/// A channel that has subscribers or publications.
#[derive(Serialize)]
struct ChannelDetails {
    channel: String,
    clients: u64,
    /// The number of subscribers per node.
    nodes: BTreeMap<String, u64>,
    /// A sample of the subscribers.
    subscribers: Vec<SubscribedClient>,
    /// The tail of the history, if the channel has one.
    #[serde(flatten)]
    kept: Option<HistoryTail>,
}

/// The result of `user_status`.
#[derive(Deserialize)]
struct OnlineStatus {
    online: bool,
    last_seen_ms_ago: Option<u64>,
}

impl Api {
    async fn find(&self, mut fields: Params<'_>) -> Result<FindResult, ApiError> {
        let name: String = fields.required("name")?;
        fields.reject_unknown()?;
        if name.is_empty() || name.len() > CHANNEL_BYTES_MAX {
            return Err(ApiError::BadRequest(format!(
                "`name` has {} bytes; 1 to {CHANNEL_BYTES_MAX} are allowed",
                name.len()
            )));
        }
        // An inbox (`#`) and a status channel (`@`) both stand for their user.
        let user = name.strip_prefix(['#', '@']).unwrap_or(&name);
        let found = self.find_as(&name, user).await?;
        if user.len() < name.len() && found.user.is_none() {
            // A user id may itself start with one of these characters.
            let by_full_name = self.find_as(&name, &name).await?;
            if by_full_name.user.is_some() {
                return Ok(by_full_name);
            }
        }
        Ok(found)
    }

    /// Looks up a user, and the channel `name` unless it is an inbox or a status channel.
    async fn find_as(&self, name: &str, user: &str) -> Result<FindResult, ApiError> {
        let channel_name = Some(name).filter(|name| !name.starts_with(['#', '@']));
        let query =
            ClusterQuery::About { user: user.to_owned(), channel: channel_name.map(str::to_owned) };
        let (placement, nodes, found_user, found_channel, responses, undelivered) = tokio::join!(
            self.context.locate(user),
            self.context.cluster(),
            self.owners.find_user(user),
            self.find_channel(channel_name),
            self.context.query(query, QueryTarget::All),
            self.undelivered_count(user),
        );
        let (responses, _) = responses.parse::<FindResponse>();
        let has_user_incidents = responses.iter().any(|(_, it)| !it.incidents.is_empty());
        let (incidents, subscribers) = merge_responses(responses);
        let mut hints = hints::for_owner(&placement, &nodes);
        hints.extend(incidents.iter().map(|(node, incident)| hints::for_incident(node, incident)));
        let (found_user, describe_error) = match found_user {
            Ok((user, describe_error)) => (Some(user), describe_error),
            Err(error) => (None, Some(error)),
        };
        if let Some(error) = &describe_error {
            hints.push(format!("The user's connections can't be listed: {error}."));
        }
        let (mut found_channel, missing) = found_channel.unwrap_or_else(|error| {
            hints.push(format!("{name:?} can't be used as a channel: {error}."));
            (None, Vec::new())
        });
        hints.extend(hints::for_missing_nodes(&missing));
        let is_known = |it: &UserDetails| it.is_known() || has_user_incidents;
        let found_user = found_user.filter(is_known);
        if let Some(user) = found_user.as_ref().filter(|_| describe_error.is_none()) {
            let has_history = self.owners.channels.inbox.options().is_stream();
            hints.extend(hints::for_user(
                &user.user,
                &user.connections,
                has_history,
                self.offline_messages,
            ));
            hints.extend(undelivered.ok().and_then(hints::for_undelivered));
        }
        let unused = found_channel.take_if(|channel| !channel.is_used()).is_some();
        match &mut found_channel {
            Some(channel) => {
                hints.extend(self.channel_hints(name, channel.clients));
                channel.subscribers = subscribers;
            }
            // A name without a namespace may be meant as a user id.
            None if name.contains(':') => hints.extend(self.channel_hints(name, 0)),
            None => {}
        }
        let similar = match (&found_user, &found_channel) {
            (None, None) => self.owners.similar_names(user).await?,
            _ => Vec::new(),
        };
        let replication_factor =
            nodes.first().and_then(|node| node.copies).unwrap_or(1).max(1) as usize;
        let KeyPlacement { owner, successors, .. } = placement;
        let followers =
            successors.into_iter().take(replication_factor - 1).map(|node| node.name.to_string());
        Ok(FindResult {
            owner: owner.map(|node| node.name.to_string()),
            followers: followers.collect(),
            user: found_user,
            channel: found_channel,
            unused,
            similar,
            hints,
            missing,
        })
    }

    /// Returns the channel with this name, even if it is unused, and the nodes that didn't report their subscribers.
    async fn find_channel(
        &self,
        name: Option<&str>,
    ) -> Result<(Option<ChannelDetails>, Vec<String>), ApiError> {
        let Some(name) = name else { return Ok((None, Vec::new())) };
        let (channel, options) = self.owners.channel(name)?;
        let command = ControlCommand::Channels { pattern: escape(name).into() };
        let (found, reports, history) = tokio::join!(
            self.owners.control_all_nodes(command),
            self.context.cluster(),
            self.owners.history_tail(channel.clone(), options)
        );
        let (found, missing) = found?;
        let mut nodes = BTreeMap::new();
        for (node, found) in found {
            let ControlResult::Channels(Some(channels)) = found else { continue };
            let matching = channels.iter().filter(|found| found.channel == channel);
            let clients: u64 = matching.map(|found| u64::from(found.clients)).sum();
            let node_report = reports.iter().find(|report| report.incarnation == node);
            let node =
                node_report.map_or_else(|| node.to_string(), |report| report.name.to_string());
            if clients > 0 {
                nodes.insert(node, clients);
            }
        }
        let (clients, history, subscribers) = (nodes.values().sum(), history?, Vec::new());
        let channel =
            ChannelDetails { channel: name.to_owned(), clients, nodes, subscribers, kept: history };
        Ok((Some(channel), missing))
    }

    fn channel_hints(&self, name: &str, clients: u64) -> Vec<String> {
        let options = self.owners.channel(name).ok().map(|(_, options)| options);
        options.map(|options| hints::for_channel(clients, options)).unwrap_or_default()
    }
}

impl OwnerClient {
    /// Returns the user, and the error if the user's connections can't be listed.
    async fn find_user(&self, user: &str) -> Result<(UserDetails, Option<ApiError>), ApiError> {
        let (inbox, options) = self.inbox(user)?;
        let status = self.status_of(user);
        let descriptions = self.control_connections(
            user,
            ConnectionSelector::default(),
            ConnectionAction::Describe,
        );
        let history = self.history_tail(inbox, options);
        let (status, descriptions, inbox) = tokio::join!(status, descriptions, history);
        let status: Option<OnlineStatus> = serde_json::from_str(status?.get()).ok();
        let (descriptions, describe_error) = match descriptions {
            Ok(descriptions) => (descriptions, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let descriptions = descriptions.iter().filter_map(|json| serde_json::from_slice(json).ok());
        let connections: Vec<Box<RawValue>> = descriptions.collect();
        let (online, last_seen_ms_ago) =
            status.map_or((false, None), |status| (status.online, status.last_seen_ms_ago));
        // The other details are useful even if the inbox can't be read.
        let (user, inbox) = (user.to_owned(), inbox.unwrap_or_default());
        Ok((UserDetails { user, online, last_seen_ms_ago, connections, inbox }, describe_error))
    }

    /// Returns the users and channels whose names contain `text`. See [`SearchText`].
    async fn similar_names(&self, text: &str) -> Result<Vec<String>, ApiError> {
        let Some(search) = SearchText::new(text) else { return Ok(Vec::new()) };
        let command = ControlCommand::Channels { pattern: search.pattern.clone().into() };
        let (found, _) = self.control_all_nodes(command).await?;
        let found = found.into_iter().filter_map(|(_, found)| match found {
            ControlResult::Channels(channels) => channels,
            _ => None,
        });
        let display_name = |channel: &Channel| match channel.inbox_user_id() {
            Some(user) => user,
            None => channel.to_string(),
        };
        let mut names: Vec<String> =
            found.flatten().map(|found| display_name(&found.channel)).collect();
        names.retain(|name| search.matches(name));
        names.sort_unstable();
        names.dedup();
        names.truncate(SIMILAR_MAX);
        Ok(names)
    }
}

impl UserDetails {
    fn is_known(&self) -> bool {
        let has_messages = self.inbox.as_ref().is_some_and(|inbox| inbox.offset > 0);
        self.online
            || self.last_seen_ms_ago.is_some()
            || !self.connections.is_empty()
            || has_messages
    }
}

impl ChannelDetails {
    fn is_used(&self) -> bool {
        self.clients > 0 || self.kept.as_ref().is_some_and(|history| history.offset > 0)
    }
}

/// Merges the responses of the nodes: incidents (refusals and closed connections) with their node, newest first, and
/// subscribers sorted by user.
fn merge_responses(
    responses: Vec<(NodeName, FindResponse)>,
) -> (Vec<(NodeName, UserIncident)>, Vec<SubscribedClient>) {
    let (mut incidents, mut subscribers) = (Vec::new(), Vec::new());
    for (node, responses) in responses {
        incidents.extend(
            responses
                .incidents
                .into_iter()
                .chain(responses.channel_incidents)
                .map(|incident| (node.clone(), incident)),
        );
        subscribers.extend(responses.subscribers);
    }
    incidents.sort_by_key(|(_, incident)| incident.ms_ago);
    incidents.truncate(hints::INCIDENTS_MAX);
    subscribers.sort_by(|a, b| (&a.user, &a.client).cmp(&(&b.user, &b.client)));
    subscribers.truncate(SUBSCRIBERS_MAX);
    (incidents, subscribers)
}

/// Whether a node is unresponsive or doesn't serve.
fn is_unavailable(node: &NodeReport) -> bool {
    use crate::report::{NodeState, ServingState};
    node.state == NodeState::Silent || node.serving == ServingState::No
}
