//! The state that all Redis connections of a node share. `connection.rs` serves each of them.
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use super::blocking::WaitQueues;
use super::commands::CommandCounts;
use super::context::RedisContext;
use super::glob;
use super::outage::FailoverHosts;
use super::output::Overdraft;
use super::refusals::UnknownCommands;
use super::script::Scripts;
use super::session::activity::Activities;
use super::session::info::InfoState;
use orbweb_client::bus::BusSpace;

/// Serves the Redis protocol on a port.
#[derive(Debug)]
pub struct RedisService {
    pub(super) context: RedisContext,
    pub(super) started_at: Instant,
    pub(super) command_counts: CommandCounts,
    pub(super) unknown_commands: UnknownCommands,
    pub(super) scripts: Scripts,
    pub(super) info: InfoState,
    pub(super) activities: Activities,
    pub(super) wait_queues: WaitQueues,
    pub(super) failover_hosts: FailoverHosts,
    pub(super) overdraft: Overdraft,
}

impl RedisService {
    /// Creates the service and registers its metrics in `registry`.
    pub fn new(context: RedisContext, registry: &mut Registry) -> Self {
        context.bus.set_syntax(BusSpace::Redis, glob::SYNTAX);
        context.bus.set_syntax(BusSpace::RedisSharded, glob::SYNTAX);
        let (counts, unknown) = (CommandCounts::default(), UnknownCommands::new(registry));
        let scripts = Scripts::new(
            context.store.clone(),
            context.bus.clone(),
            context.wall_clock,
            context.memory.clone(),
        );
        Self {
            overdraft: Overdraft::new(context.memory.clone()),
            context,
            started_at: Instant::now(),
            command_counts: counts,
            unknown_commands: unknown,
            scripts,
            info: InfoState::default(),
            activities: Activities::default(),
            wait_queues: WaitQueues::default(),
            failover_hosts: FailoverHosts::default(),
        }
    }
}
