//! The per-connection state of a Redis client, and command dispatch. The submodules have the commands that operate on
//! this state.
pub(super) mod activity;
pub(super) mod client;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod connection_commands;
pub(super) mod info;
pub(super) mod pipelined;
mod scripts;
pub(super) mod sentinel;
pub(super) mod suspend;
pub(super) mod transaction;

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::blocking::BlockedCommand;
use super::commands::{self, CommandKind, LookupError, RedisCommand};
use super::errors::{AFTER_REFUSED_READ, NO_MEMORY_FOR_REQUEST, NOAUTH};
use super::outage;
use super::pipeline::RedisPipeline;
use super::pubsub::RedisSubscriptions;
use super::refusals::RefusalThrottle;
use super::resp::{Resp, RespLimits, RespVersion};
use super::service::RedisService;
use super::values::{ValueCall, WatchedKeys};
use activity::ActivityEntry;
use client::ClientNames;
use orbweb_client::bus::BusSpace;
use orbweb_client::store::{Withdrawal, set_timeout};
use orbweb_ports::{ConnectionEntry, ConnectionError, PortRights};
use orbweb_protocol::value::{ClusterLayout, Layout};
use pipelined::Completion;
use sentinel::switches::MasterWatch;
use transaction::RedisTransaction;

/// Size limits of a request. They allow several of the largest values.
const REQUEST_LIMITS: RespLimits = RespLimits { args_max: 1 << 20, bytes_max: 64 << 20 };
/// Size limits of a request before authentication.
const UNAUTHENTICATED_LIMITS: RespLimits = RespLimits { args_max: 16, bytes_max: 16 << 10 };

/// The state of one Redis client.
#[derive(Debug)]
pub struct RedisSession {
    pub(super) service: Arc<RedisService>,
    entry: ConnectionEntry,
    pub(super) version: RespVersion,
    database: u8,
    /// The layout that places the keys, and the value of `Store::layout_changes` before it was read.
    layout: Option<(Arc<ClusterLayout>, u64)>,
    /// `None` until the client has authenticated.
    rights: Option<PortRights>,
    names: ClientNames,
    /// Whether the client has sent `READONLY`, as cluster clients do to a replica.
    is_read_only: bool,
    /// Whether the client can use another node, through Sentinel or as a cluster client.
    fails_over: bool,
    /// Whether it uses this connection only as one to a sentinel.
    is_sentinel: bool,
    /// `None` unless it has subscribed to the events of a sentinel.
    pub(super) master_watch: Option<Box<MasterWatch>>,
    /// How long its commands wait for the cluster.
    pub(super) outage_wait: Duration,
    last_command: Option<&'static str>,
    activity: ActivityEntry,
    pub(super) pipeline: RedisPipeline,
    /// The writes of the pipeline's current round.
    withdrawal: Withdrawal,
    transaction: RedisTransaction,
    pub(super) subscriptions: RedisSubscriptions,
    pub(super) throttle: RefusalThrottle,
    pub(super) has_quit: bool,
    /// Whether a command of its current pipeline may write. The replies may then be the only copy of some data.
    pub(super) is_writing: bool,
    /// Whether the reply to a read was refused, and the client has sent more requests without waiting for it.
    pub(super) refuses_writes: bool,
    /// Whether its last blocking pop had to wait, as those of an idle worker do.
    has_blocked: bool,
    /// Commands not yet added to the counters of the connection entry.
    unreported_commands: u64,
}

/// The result of handling a request.
pub(super) enum RequestOutcome {
    /// The request has been answered or is in the pipeline.
    Accepted,
    /// The request is a pop or a read that waits for members. Later requests wait for its reply.
    Blocked(Box<BlockedCommand>),
    /// The request must be retried when the pipeline is idle.
    WaitForBatch,
    /// The request must be retried when the bus has capacity.
    WaitForBus,
    /// The request must be retried when other clients have read their large replies.
    WaitForMemory,
    /// The request must be retried when the node serves again, or has waited long enough.
    WaitForCluster,
}

/// Why a request is rejected.
enum Rejection {
    Lookup(LookupError),
    NoAuth,
    /// Contains the error reply.
    NoPermission(Resp),
    /// In RESP2, a subscriber couldn't distinguish the reply from a message.
    SubscriberMode(&'static RedisCommand),
    AfterRefusedRead,
}

impl RedisSession {
    pub(super) fn new(service: Arc<RedisService>, entry: ConnectionEntry) -> Self {
        let fails_over = service.failover_hosts.contains(entry.address());
        let outage_wait = if fails_over { Duration::ZERO } else { service.context.outage_wait };
        set_timeout(outage_wait);

        Self {
            fails_over,
            is_sentinel: false,
            master_watch: None,
            outage_wait,
            version: RespVersion::Two,
            database: 0,
            layout: None,
            rights: (!entry.needs_password()).then_some(PortRights::ALL),
            names: ClientNames::default(),
            is_read_only: false,
            last_command: None,
            activity: service.activities.register(entry.id()),
            pipeline: RedisPipeline::default(),
            withdrawal: Withdrawal::default(),
            transaction: RedisTransaction::default(),
            subscriptions: RedisSubscriptions::default(),
            throttle: RefusalThrottle::default(),
            has_quit: false,
            is_writing: false,
            refuses_writes: false,
            has_blocked: false,
            unreported_commands: 0,
            service,
            entry,
        }
    }

    pub(super) fn limits(&self) -> RespLimits {
        if self.rights.is_some() { REQUEST_LIMITS } else { UNAUTHENTICATED_LIMITS }
    }

    pub(super) fn report_commands(&mut self) {
        if self.unreported_commands > 0 {
            self.entry.count_commands(std::mem::take(&mut self.unreported_commands));
            self.report_activity(false);
        }
    }

    /// Whether the client has subscriptions and uses RESP2.
    fn is_in_subscriber_mode(&self) -> bool {
        self.version == RespVersion::Two && self.subscriptions.subscriber().is_some()
    }

    /// Handles a request. Returns no reply if the pipeline will produce it later, or if the request changes
    /// subscriptions: their confirmations are appended to `out`.
    pub(super) async fn handle_request(
        &mut self,
        args: &[&[u8]],
        out: &mut BytesMut,
    ) -> Result<(RequestOutcome, Option<Resp>), ConnectionError> {
        let command = match self.check_request(args) {
            Ok(command) => command,
            Err(_) if !self.pipeline.is_idle() => return Ok((RequestOutcome::WaitForBatch, None)),
            Err(rejection) => {
                return Ok((RequestOutcome::Accepted, Some(self.reject(rejection, args)?)));
            }
        };
        self.is_sentinel |= sentinel::is_handshake(self.last_command, command.name);
        self.last_command = Some(command.name);
        if self.must_wait_for_cluster(command) {
            return Ok((RequestOutcome::WaitForCluster, None));
        }

        let may_write = command.may_write() && !self.transaction.should_queue(command);
        if may_write && self.service.overdraft.is_exceeded() {
            return Ok((RequestOutcome::WaitForMemory, None));
        }
        self.is_writing = may_write || self.is_writing && !self.pipeline.is_empty();

        let mut reply = None;
        let outcome = self.dispatch(command, args, out, &mut reply).await;
        if !self.pipeline.is_empty()
            && let Some(reply) = reply.take()
        {
            self.pipeline.push_reply(reply, &self.service);
        }
        if matches!(outcome, RequestOutcome::Accepted | RequestOutcome::Blocked(_)) {
            self.count_command(command);
        }
        Ok((outcome, reply))
    }

    fn must_wait_for_cluster(&self, command: &RedisCommand) -> bool {
        outage::needs_store(command)
            && !self.transaction.should_queue(command)
            && self.service.context.store.has_outage(self.outage_wait)
    }

    /// From now on, commands fail within seconds if the cluster doesn't respond.
    pub(super) fn stop_waiting(&mut self) {
        self.outage_wait = Duration::ZERO;
        set_timeout(Duration::ZERO);
    }

    fn mark_failing_over(&mut self) {
        self.fails_over = true;
        self.service.failover_hosts.insert(self.entry.address());
        self.stop_waiting();
    }

    fn count_command(&mut self, command: &RedisCommand) {
        self.unreported_commands += 1;
        self.service.command_counts.increment(command);
    }

    fn check_request(&self, args: &[&[u8]]) -> Result<&'static RedisCommand, Rejection> {
        let command = commands::lookup(args).map_err(Rejection::Lookup)?;
        if let Some(rights) = self.rights {
            command.check_rights(rights, args).map_err(Rejection::NoPermission)?;
        }
        match (self.rights, command.kind) {
            (None, CommandKind::NoAuth(_)) => Ok(command),
            (None, _) => Err(Rejection::NoAuth),
            (_, CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_)) => Ok(command),
            _ if self.is_in_subscriber_mode()
                && !matches!(command.name, "ping" | "quit" | "reset") =>
            {
                Err(Rejection::SubscriberMode(command))
            }
            // A transaction fails when its writes are queued.
            _ if self.refuses_writes && command.may_write() && command.name != "exec" => {
                Err(Rejection::AfterRefusedRead)
            }
            _ => Ok(command),
        }
    }

    async fn dispatch(
        &mut self,
        command: &'static RedisCommand,
        args: &[&[u8]],
        out: &mut BytesMut,
        reply: &mut Option<Resp>,
    ) -> RequestOutcome {
        let (context, is_idle) = (&self.service.context, self.pipeline.is_idle());
        *reply = Some(match command.kind {
            _ if self.transaction.should_queue(command) => {
                if !self.pipeline.has_room() {
                    return RequestOutcome::WaitForBatch;
                }
                self.transaction.queue(command, args, &context.memory)
            }
            _ if command.is_pipelined() => {
                if self.must_wait_for_pipeline(command, args) {
                    return RequestOutcome::WaitForBatch;
                }
                match self.start(command, args).await {
                    Ok(None) => return RequestOutcome::Accepted,
                    Ok(Some(Completion::Blocked(blocked))) => {
                        return RequestOutcome::Blocked(blocked);
                    }
                    Ok(Some(Completion::Reply(reply))) | Err(reply) => reply,
                }
            }
            CommandKind::Transaction(command) => {
                return Box::pin(transaction::dispatch(self, command, args, reply)).await;
            }
            CommandKind::Subscribe(pubsub_type)
                if self.pipeline.try_start_subscription_change() =>
            {
                let new_subscriber = || context.bus.subscriber(self.entry.unread_bytes_max());
                self.subscriptions
                    .subscribe(new_subscriber, pubsub_type, &args[1..], self.version, out)
                    .await;
                self.update_master_watch();
                return RequestOutcome::Accepted;
            }
            CommandKind::Unsubscribe(pubsub_type)
                if self.pipeline.try_start_subscription_change() =>
            {
                self.subscriptions.unsubscribe(pubsub_type, &args[1..], self.version, out).await;
                self.update_master_watch();
                return RequestOutcome::Accepted;
            }
            _ if !is_idle => return RequestOutcome::WaitForBatch,
            CommandKind::Publish(_) if !context.bus.has_capacity() => {
                return RequestOutcome::WaitForBus;
            }
            CommandKind::Publish(space) => self.publish(space, args),
            _ => Box::pin(self.execute(command, args)).await,
        });
        RequestOutcome::Accepted
    }

    /// Executes a command that has no `ValuePlan` and exactly one reply, inside or outside a transaction.
    async fn execute(&mut self, command: &RedisCommand, args: &[&[u8]]) -> Resp {
        let reply = match command.kind {
            CommandKind::Local(reply) => {
                let reply = reply(self, args);
                if reply.is_ok() && outage::is_discovery(command) {
                    self.mark_failing_over();
                }
                reply
            }
            CommandKind::NoAuth(reply) => {
                let reply = reply(self, args);
                // A client that has logged in with another key must not keep what only the earlier one allowed.
                if command.name == "reset" || !self.rights.is_some_and(|rights| rights.read) {
                    self.subscriptions.clear().await;
                    self.update_master_watch();
                }
                reply
            }
            CommandKind::LocalAsync(reply) => reply(self, args).await,
            CommandKind::ClusterWide(cluster_command) => {
                if let Some(reply) = cluster::replica_reply(self, cluster_command, args) {
                    return reply;
                }
                let context = &self.service.context;
                cluster_command.execute(&context.store, &context.bus, self.database, args).await
            }
            CommandKind::Publish(space) => {
                self.service.context.bus.wait_for_capacity().await;
                Ok(self.publish(space, args))
            }
            CommandKind::Script => {
                Ok(self.run_script(args, &mut WatchedKeys::new()).await.unwrap_or(Resp::Nil))
            }
            _ => Err(transaction::NOT_ALLOWED_IN_MULTI),
        };
        reply.unwrap_or_else(|error| error)
    }

    fn has_current_layout(&self) -> bool {
        self.layout
            .as_ref()
            .is_some_and(|(_, changes)| *changes == self.service.context.store.layout_changes())
    }

    async fn update_layout(&mut self) -> Result<Arc<ClusterLayout>, Resp> {
        let store = &self.service.context.store;
        let changes = store.layout_changes();
        Ok(self.layout.insert((store.layout().await?, changes)).0.clone())
    }

    /// Call [`Self::update_layout`] first.
    fn value_call<'a>(&'a self, args: &'a [&'a [u8]]) -> ValueCall<'a> {
        let now_ms = (self.service.context.wall_clock)().as_millis().try_into().unwrap_or(i64::MAX);
        ValueCall {
            args,
            database: self.database,
            now_ms,
            layout: self.layout.as_ref().map_or(Layout::UNGROUPED, |(layout, _)| &layout.current),
        }
    }

    fn publish(&self, space: BusSpace, args: &[&[u8]]) -> Resp {
        self.service
            .context
            .bus
            .publish(space, args[1], args[2])
            .map_or_else(Resp::from, Resp::count)
    }

    fn reject(&mut self, rejection: Rejection, args: &[&[u8]]) -> Result<Resp, ConnectionError> {
        self.transaction.abort();
        Ok(match rejection {
            // Cross-protocol attack: a web page can make a browser send HTTP to a loopback port, with commands in the
            // body.
            Rejection::Lookup(LookupError::Unknown(name)) if name == "post" || name == "host:" => {
                let detail = "the client sent HTTP, but this port is for Redis clients".to_owned();
                return Err(ConnectionError::Refused { reason: "http", detail });
            }
            Rejection::Lookup(error) => match &error {
                LookupError::WrongArity(command) if command.name == "exec" => {
                    self.transaction.abort_for_arity()
                }
                LookupError::WrongArity(_) => error.to_reply(args),
                LookupError::Unknown(name) => {
                    self.record_unknown_command(name);
                    error.to_reply(args)
                }
            },
            Rejection::AfterRefusedRead => AFTER_REFUSED_READ,
            Rejection::NoAuth => self.count_rejection("no_login", NOAUTH),
            Rejection::NoPermission(error) => self.count_rejection("no_right", error),
            Rejection::SubscriberMode(RedisCommand { name, .. }) => Resp::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
                 are allowed in this context"
            )),
        })
    }

    /// Replies to an oversized request that the reader has skipped.
    pub(super) fn reject_oversized(
        &mut self,
        is_out_of_memory: bool,
        out: &mut BytesMut,
    ) -> RequestOutcome {
        if !self.pipeline.is_idle() {
            return RequestOutcome::WaitForBatch;
        }
        self.transaction.abort();
        let RespLimits { args_max, bytes_max } = REQUEST_LIMITS;
        let text =
            format!("ERR a request may have at most {args_max} arguments and {bytes_max} bytes");
        let error = match self.rights {
            Some(_) if is_out_of_memory => self.count_rejection("no_memory", NO_MEMORY_FOR_REQUEST),
            Some(_) => self.count_rejection("too_large", Resp::error(text)),
            None => self.count_rejection("no_login", NOAUTH),
        };
        error.write(self.version, out);
        RequestOutcome::Accepted
    }

    fn count_rejection(&mut self, reason: &'static str, error: Resp) -> Resp {
        self.entry.count_refusal(reason);
        self.throttle.record(self.service.started_at);
        error
    }

    fn record_unknown_command(&mut self, name: &str) {
        self.entry.count_refusal("unknown_command");
        self.throttle.record(self.service.started_at);
        // Unauthenticated clients must not write to the log or add metric labels.
        if self.rights.is_some() {
            self.service.unknown_commands.record(name, &self.entry);
        }
    }
}
