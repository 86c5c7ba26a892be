//! The state that all routes and methods share, and the authentication of requests.
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use bytes::Bytes;

use super::admin_session::AdminSessions;
use super::auth::{self, RefusedCallers};
use super::backup::Backups;
use super::findings_metric::FindingsCache;
use super::login_limiter::LoginLimiter;
use super::owners::OwnerClient;
use super::{ApiError, ApiMetrics, DrainState, NodeContext, Requester, welcome};
use orbweb_client::mailbox::{EngineSender, ShardReceiver};
use orbweb_client::store::Store;
use orbweb_client::traces::Tracer;
use orbweb_config::{ApiKey, Config};
use orbweb_delivery::event::ShardId;
use orbweb_hooks::Hooks;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::request_body;

/// Maximum size of a request body in bytes. It fits the largest batch or broadcast.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The handles through which the API sends requests to the state machines.
pub struct EngineAccess {
    /// Takes requests about channels and users.
    pub engine: EngineSender,
    /// The id of the API's mailbox, to which the engine sends replies. Gateway threads have such ids, too.
    pub shard: ShardId,
    /// Takes requests about values.
    pub store: Store,
}

/// The HTTP frontend of a node, except for client connections.
pub struct Api {
    pub(super) keys: Vec<ApiKey>,
    /// Sends requests to the owners of channels and users.
    pub(super) owners: OwnerClient,
    pub(super) values: ApiValues,
    pub(super) backups: Backups,
    /// Maximum size of a publication in bytes.
    pub(super) message_bytes_max: usize,
    /// Whether new connections get the messages that wait in their inbox.
    pub(super) offline_messages: bool,
    /// The backends that handle `rpc` calls.
    pub(super) hooks: Hooks,
    pub(super) context: Arc<dyn NodeContext>,
    pub(super) drain_state: DrainState,
    pub(super) metrics: ApiMetrics,
    pub(super) findings: FindingsCache,
    pub(super) memory: MemoryBudget,
    /// Logs the callers that lack a valid key or a right.
    pub(super) refused_callers: RefusedCallers,
    pub(super) tracer: Tracer,
    pub(super) wall_clock: WallClock,
    pub(super) welcome_text: String,
    pub(super) serves_admin_page: bool,
    pub(super) serves_metrics: bool,
    /// The login sessions of the admin page.
    pub(super) sessions: AdminSessions,
    pub(super) login_limiter: Arc<LoginLimiter>,
    /// Whether browsers reach the admin page over TLS.
    pub(super) uses_tls: bool,
}

/// The server API's access to the cluster's values.
#[derive(Clone)]
pub(super) struct ApiValues(pub(super) Store);

impl Api {
    /// Creates the API at node startup.
    pub fn new(
        config: &Config,
        EngineAccess { engine, shard, store }: EngineAccess,
        hooks: Hooks,
        context: Arc<dyn NodeContext>,
        metrics: ApiMetrics,
        memory: MemoryBudget,
        wall_clock: WallClock,
    ) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: OwnerClient::new(config, Arc::new(Requester::new(engine, shard)), wall_clock),
            values: ApiValues(store),
            backups: Backups::new(config.slots),
            message_bytes_max: config.client_limits.message_bytes(),
            offline_messages: config.has_receipts(),
            hooks,
            drain_state: context.drain_state(),
            tracer: context.tracer(),
            refused_callers: RefusedCallers::new(context.faults()),
            context,
            metrics,
            memory,
            findings: FindingsCache::default(),
            wall_clock,
            welcome_text: welcome::text(config),
            serves_admin_page: config.api.admin_page,
            serves_metrics: config.api.metrics,
            sessions: AdminSessions::new(config.secret.as_ref()),
            login_limiter: Arc::default(),
            uses_tls: config.client.tls.cert.is_some() && config.admin_listen.is_none(),
        })
    }

    /// Returns a copy with the keys, channels and hooks of a new configuration. Each of the two instances completes the
    /// calls that it has accepted.
    pub fn reconfigured(&self, config: &Config, hooks: Hooks) -> Arc<Self> {
        Arc::new(Self {
            keys: config.api.keys.all(),
            owners: OwnerClient::new(config, self.owners.requester.clone(), self.wall_clock),
            values: self.values.clone(),
            backups: self.backups.clone(),
            message_bytes_max: config.client_limits.message_bytes(),
            offline_messages: config.has_receipts(),
            hooks,
            context: self.context.clone(),
            drain_state: self.drain_state.clone(),
            metrics: self.metrics.clone(),
            findings: FindingsCache::default(),
            memory: self.memory.clone(),
            refused_callers: self.refused_callers.reconfigured(&self.keys, &config.api.keys.all()),
            tracer: self.tracer.clone(),
            wall_clock: self.wall_clock,
            welcome_text: self.welcome_text.clone(),
            serves_admin_page: config.api.admin_page,
            serves_metrics: config.api.metrics,
            sessions: self.sessions.clone(),
            login_limiter: self.login_limiter.clone(),
            uses_tls: self.uses_tls,
        })
    }

    /// Returns the channel's options under the current configuration, and the maximum publication size in bytes.
    pub fn channel_rules(&self, channel: &Channel) -> Option<(ChannelOptions, usize)> {
        Some((self.owners.channels.of(channel)?.options(), self.message_bytes_max))
    }

    /// Completes calls as replies arrive in the mailbox of the API's shard. Returns when all senders of the mailbox are
    /// dropped. Spawn this once.
    pub fn read_replies(
        &self,
        mailbox: ShardReceiver,
    ) -> impl Future<Output = ()> + Send + 'static {
        self.owners.requester.clone().read_replies(mailbox)
    }

    /// Returns the API key of a request. Requests without a valid key are counted and logged.
    pub(super) fn find_key(&self, uri: &Uri, headers: &HeaderMap) -> Result<&ApiKey, ApiError> {
        auth::find(&self.keys, uri, headers).inspect_err(|error| {
            self.refused_callers.check_for_removed_key(uri, headers);
            self.record_unauthorized(error);
        })
    }

    /// Counts and logs an unauthorized request.
    pub(super) fn record_unauthorized(&self, error: &ApiError) {
        self.metrics.record_call("unknown", error.code().code(), "");
        self.refused_callers.log(error);
    }

    /// Returns the API key and the body of a request. The key is checked before the body is read.
    pub(super) async fn authenticate(
        &self,
        request: Request,
    ) -> Result<(&ApiKey, Bytes), ApiError> {
        let key = self.find_key(request.uri(), request.headers())?;
        Ok((key, self.read_authenticated_body(request).await?))
    }

    /// Reads the body of an authenticated request. Most bodies become messages for clients, so they count against the
    /// memory budget for unsent messages, which unauthenticated callers can't exhaust.
    pub(super) async fn read_authenticated_body(
        &self,
        request: Request,
    ) -> Result<Bytes, ApiError> {
        Ok(request_body::read(request.into_body(), BODY_BYTES_MAX, self.memory.unsent_tracker())
            .await?)
    }
}
