//! Per-subscription delivery options: a tags filter or delta compression, and whether join and leave events are muted.
use std::sync::Arc;

use orbweb_centrifuge::Filter;
use orbweb_centrifuge::command::SubscribeRequest;
use orbweb_config::channels::{Namespace, SlowConsumerPolicy};
use orbweb_config::permissions::{Permission, Requester};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_runtime::memory::MemoryTracker;

use super::subscription::can_recover;
use super::{CommandRefusal, Context, setting_disabled};
use crate::token::Grant;

/// The only delta format that SDKs support.
const FOSSIL: &str = "fossil";

/// A tags filter whose size counts against the memory budget.
#[derive(Debug)]
pub(crate) struct TrackedFilter {
    pub(crate) filter: Filter,
    _tracker: MemoryTracker,
}

impl TrackedFilter {
    fn new(filter: Filter, ctx: Context<'_>) -> Arc<Self> {
        let _tracker = ctx.rules.memory.charge_clients(filter.size_bytes());
        Arc::new(Self { filter, _tracker })
    }
}

impl PartialEq for TrackedFilter {
    fn eq(&self, other: &Self) -> bool {
        self.filter == other.filter
    }
}

impl Eq for TrackedFilter {}

/// How a subscriber wants the publications of a channel delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeliveryOptions {
    /// Selects the publications to deliver; `None` = all.
    pub(crate) filter: Option<Arc<TrackedFilter>>,
    /// Whether the client keeps each payload and receives the next one as a delta.
    pub(crate) delta: bool,
    /// Whether the client gets no join and leave events.
    pub(crate) mutes_join_leave: bool,
}

impl DeliveryOptions {
    /// The options of a subscription without a subscribe command; `None` = deliver everything unchanged.
    pub(super) fn from_grant(grant: Option<&Grant>, ctx: Context<'_>) -> Option<Box<Self>> {
        let grant = grant?;
        let filter = grant.filter.as_deref().map(|filter| TrackedFilter::new(filter.clone(), ctx));
        Self { filter, delta: false, mutes_join_leave: grant.mutes_join_leave }.into_non_default()
    }

    /// The options of a subscribe command that the namespace and the grant allow; `None` = deliver everything
    /// unchanged.
    pub(super) fn from_request(
        request: &SubscribeRequest<'_>,
        channel: &Channel,
        namespace: &Namespace,
        grant: Option<&Grant>,
        user: &str,
        ctx: Context<'_>,
    ) -> Result<Option<Box<Self>>, CommandRefusal> {
        let filter = combined_filter(request, channel, namespace, grant, ctx)?;
        // Dropping a publication for a slow consumer would break the chain of deltas.
        let never_drops = namespace.slow_reader == SlowConsumerPolicy::Disconnect;
        let wants_delta = request.delta == FOSSIL;
        record_unmet_requests(request, channel, namespace, grant, user, ctx);
        let client = Requester { user, subscribed: true };
        let may_see_members = || namespace.permits(Permission::Presence, channel, client).is_ok();
        let options = Self {
            delta: wants_delta && namespace.delta && never_drops && filter.is_none(),
            filter: filter.map(|filter| TrackedFilter::new(filter, ctx)),
            mutes_join_leave: grant.is_some_and(|it| it.mutes_join_leave)
                && !(request.join_leave && may_see_members()),
        };
        Ok(options.into_non_default())
    }

    fn into_non_default(self) -> Option<Box<Self>> {
        (self.filter.is_some() || self.delta || self.mutes_join_leave).then(|| Box::new(self))
    }
}

/// The filter of a grant and that of a client together: a publication must match both.
pub(super) fn combined_filter(
    request: &SubscribeRequest<'_>,
    channel: &Channel,
    namespace: &Namespace,
    grant: Option<&Grant>,
    ctx: Context<'_>,
) -> Result<Option<Filter>, CommandRefusal> {
    let granted = grant.and_then(|grant| grant.filter.as_deref()).cloned();
    let Some(requested) = request.tf.clone() else { return Ok(granted) };
    if !namespace.allow_tags_filter {
        return Err(setting_disabled(ErrorCode::NotAvailable, channel, "allow_tags_filter", ctx));
    }
    let requested = Filter::try_from(requested)
        .map_err(|error| CommandRefusal::new(ErrorCode::BadRequest, error.to_string()))?;
    Ok(Some(match granted {
        Some(granted) => Filter::All(vec![granted, requested]),
        None => requested,
    }))
}

/// Reports to the operator what a client asks for and doesn't get, because an option of the namespace is off. SDKs
/// wouldn't notice.
pub(super) fn record_unmet_requests(
    request: &SubscribeRequest<'_>,
    channel: &Channel,
    namespace: &Namespace,
    grant: Option<&Grant>,
    user: &str,
    ctx: Context<'_>,
) {
    let record = |wanted, option| {
        let setting = format!("{}.{option}", ctx.rules.channels.table(channel));
        ctx.rules.refusals.record_unmet_request(user, channel.as_str(), wanted, &setting);
    };
    if channel.status_user().is_some() {
        return;
    }
    let wants_recovery = request.recover || request.recoverable || request.last;
    if wants_recovery && !namespace.recovery && !can_recover(grant, namespace) {
        record("recovery", "recovery");
    }
    if request.join_leave && !namespace.join_leave {
        record("join and leave events", "join_leave");
    }
    if request.delta == FOSSIL && !namespace.delta {
        record("deltas", "delta");
    } else if request.delta == FOSSIL && namespace.slow_reader != SlowConsumerPolicy::Disconnect {
        record("deltas", "slow_reader");
    }
}
