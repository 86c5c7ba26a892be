//! Handles the operator's cluster queries, both local ones and those that other nodes forward.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::members::MembershipControl;
use super::port_probe::PortProbe;
use crate::node::maintenance::backup_record::SharedBackupRecord;
use crate::node::maintenance::event_log::EventLog;
use crate::node::maintenance::missing_values;
use crate::node::maintenance::stats_collector::StatsCollector;
use crate::node::maintenance::token_keys::JwksKeys;
use orbweb_api::BackupRecord;
use orbweb_api::cluster_query::{
    ClusterQuery, FindResponse, ForgetResponse, SubscribedClient, UserIncident,
};
use orbweb_api::timeline::NodeTimeline;
use orbweb_api::{DrainStage, DrainState, MissingSlots};
use orbweb_client::mailbox::EngineSender;
use orbweb_delivery::event::Event;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_engine::EngineHandle;
use orbweb_gateway::Incident;
use orbweb_gateway::{GatewayStats, SubscriberLister};
use orbweb_ports::{PortProtocol, Ports};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::WallClock;
use orbweb_redis::LocalRedis;
use orbweb_redis::script::kill_long_scripts;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

/// The maximum size of a query in bytes: two names in which every character may be escaped.
const QUERY_BYTES_MAX: usize = 8 * 1024;
/// The response to a query that this version doesn't support.
const UNKNOWN_QUERY_RESPONSE: &[u8] = b"null";

/// Handles a [`ClusterQuery`] with the local state of this node.
pub(super) struct QueryHandler {
    pub(super) node: NodeName,
    pub(super) engine: EngineSender,
    pub(super) engine_handle: EngineHandle,
    pub(super) gateway_stats: Arc<GatewayStats>,
    pub(super) list_subscribers: SubscriberLister,
    pub(super) port_probe: PortProbe,
    pub(super) stats_collector: Arc<StatsCollector>,
    pub(super) event_log: Arc<EventLog>,
    pub(super) drain_state: DrainState,
    pub(super) memory: MemoryBudget,
    pub(super) ports: Ports,
    pub(super) redis: LocalRedis,
    pub(super) jwks: Arc<JwksKeys>,
    pub(super) faults: Faults,
    pub(super) backup: SharedBackupRecord,
    pub(super) wall_clock: WallClock,
    /// `None` on a standalone node.
    pub(super) membership: Option<MembershipControl>,
}

impl QueryHandler {
    /// Returns the memory that all components use, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        MemoryCategory::ALL.iter().map(|category| self.memory.used_by(*category)).sum()
    }

    /// Returns the number of connections from backend processes, by protocol.
    pub(super) fn connections_by_protocol(&self) -> BTreeMap<String, u64> {
        let count = |it: PortProtocol| (it.name().to_owned(), self.ports.connection_count(it));
        self.ports.protocols().map(count).collect()
    }

    /// Returns what this node knows about a user and a channel.
    async fn user_diagnostics(&self, user: &str, channel: Option<&str>) -> FindResponse {
        let refusals = &self.gateway_stats.refusals;
        let convert = |incidents: Vec<Incident>| {
            incidents
                .into_iter()
                .map(|incident| UserIncident {
                    ms_ago: u64::try_from(incident.ago.as_millis()).unwrap_or(u64::MAX),
                    times: incident.times,
                    text: incident.text,
                })
                .collect()
        };
        let mut diagnostics = FindResponse {
            incidents: convert(refusals.incidents(user)),
            channel_incidents: convert(
                channel.map(|it| refusals.channel_incidents(it)).unwrap_or_default(),
            ),
            subscribers: Vec::new(),
        };
        if let Some(channel) = channel.and_then(|channel| Channel::parse(channel).ok()) {
            let local_subscribers =
                (self.list_subscribers)(channel).await.into_iter().map(|it| SubscribedClient {
                    user: it.user.to_string(),
                    client: it.client.to_string(),
                    node: self.node.clone(),
                });
            diagnostics.subscribers.extend(local_subscribers);
        }
        diagnostics
    }

    /// Unblocks the slots that wait for unreachable replicas, and returns them. They lose their latest values. Returns
    /// `None` if the engine has stopped.
    async fn give_up_values(&self) -> Option<MissingSlots> {
        let inspect = |state_machine: &mut StateMachine, _| {
            let ownership = state_machine.ownership();
            (ownership.missing_values(), ownership.roles().claiming)
        };
        let (missing, claiming) = self.engine_handle.call(inspect).await?;
        let slots = MissingSlots::from_missing(missing);

        // A claim that is just starting must keep waiting for its responses.
        if slots.is_some() || claiming == 0 {
            self.engine.push(Event::AbandonValues).await.ok()?;
        }
        if let Some(slots) = &slots {
            missing_values::log_given_up(slots);
        }
        self.faults.clear(Fault::ReplicasLost);
        Some(slots.unwrap_or_default())
    }

    /// Also accepts older tokens again. Slots whose replicas have restarted empty refuse those, although they don't wait.
    async fn give_up_values_and_revocations(&self) -> Option<MissingSlots> {
        let slots = self.give_up_values().await?;
        self.engine.push(Event::AbandonRevocations).await.ok()?;
        Some(slots)
    }

    fn record_backup(&self, error: Option<String>, every_s: Option<u64>) {
        if let Some(error) = &error {
            tracing::error!(error, "backup.failed");
        }
        let started = BackupRecord::started((self.wall_clock)(), every_s);
        self.backup.merge(started.ended(error, self.backup.get().as_ref()));
    }

    async fn forget(&self, name: NodeName) -> ForgetResponse {
        let Some(membership) = &self.membership else { return ForgetResponse::Unknown };
        membership.forget(name).await
    }

    /// Handles a JSON query and returns the JSON response.
    pub(super) async fn handle(&self, query: &[u8]) -> Bytes {
        let truncated = query.get(..query.len().min(QUERY_BYTES_MAX));
        let query = truncated.and_then(|query| serde_json::from_slice(query).ok());
        let response = match query {
            Some(ClusterQuery::Survey) => serde_json::to_vec(&*self.stats_collector.stats().await),
            Some(ClusterQuery::Events) => serde_json::to_vec(&self.event_log.events()),
            Some(ClusterQuery::About { user, channel }) => {
                serde_json::to_vec(&self.user_diagnostics(&user, channel.as_deref()).await)
            }
            Some(ClusterQuery::Ports) => {
                serde_json::to_vec(&self.port_probe.unreachable_peers().await)
            }
            Some(ClusterQuery::Timeline { since_ms }) => {
                let (node, samples) = (self.node.clone(), self.event_log.samples_since(since_ms));
                serde_json::to_vec(&NodeTimeline { node, samples })
            }
            Some(ClusterQuery::TokenKeys) => self.jwks.to_json(),
            Some(ClusterQuery::Leave) => {
                self.drain_state.advance_to(DrainStage::Requested);
                serde_json::to_vec(&true)
            }
            Some(ClusterQuery::RedisClients) => serde_json::to_vec(&self.redis.named_clients()),
            Some(ClusterQuery::KillScripts) => serde_json::to_vec(&kill_long_scripts()),
            Some(ClusterQuery::GiveUpValues) => {
                serde_json::to_vec(&self.give_up_values_and_revocations().await)
            }
            Some(ClusterQuery::GiveUpOnlyValues) => {
                serde_json::to_vec(&self.give_up_values().await)
            }
            Some(ClusterQuery::Forget { node }) => serde_json::to_vec(&self.forget(node).await),
            Some(ClusterQuery::Recover) => {
                if let Some(membership) = &self.membership {
                    membership.recover().await;
                }
                serde_json::to_vec(&true)
            }
            Some(ClusterQuery::BackupStarted { every_s }) => {
                self.backup.merge(BackupRecord::started((self.wall_clock)(), every_s));
                serde_json::to_vec(&true)
            }
            Some(ClusterQuery::BackupResult { error, every_s }) => {
                self.record_backup(error, every_s);
                serde_json::to_vec(&true)
            }
            None => Ok(UNKNOWN_QUERY_RESPONSE.to_vec()),
        };
        response.unwrap_or_else(|_| UNKNOWN_QUERY_RESPONSE.to_vec()).into()
    }
}
