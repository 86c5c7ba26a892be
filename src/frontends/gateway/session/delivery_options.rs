//! Per-subscription delivery options: a tags filter, or delta compression.
use std::sync::Arc;

use orbweb_centrifuge::Filter;
use orbweb_centrifuge::command::SubscribeRequest;
use orbweb_config::channels::{Namespace, SlowConsumerPolicy};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::Publication;
use orbweb_runtime::memory::MemoryTracker;

use super::{CommandRefusal, Context, setting_disabled};

/// The only delta format that SDKs support.
const FOSSIL: &str = "fossil";

/// A tags filter whose size counts against the memory budget.
#[derive(Debug)]
pub(crate) struct TrackedFilter {
    pub(crate) filter: Filter,
    _tracker: MemoryTracker,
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
}

impl DeliveryOptions {
    /// The options of a subscribe command that the namespace allows; `None` = deliver every publication unchanged.
    pub(super) fn from_request(
        request: &SubscribeRequest<'_>,
        channel: &Channel,
        namespace: &Namespace,
        ctx: Context<'_>,
    ) -> Result<Option<Box<Self>>, CommandRefusal> {
        let Some(filter) = request.tf.clone() else {
            // Dropping a publication for a slow consumer would break the chain of deltas.
            let never_drops = namespace.slow_reader == SlowConsumerPolicy::Disconnect;
            let delta = namespace.delta && never_drops && request.delta == FOSSIL;
            return Ok(delta.then(|| Box::new(Self { filter: None, delta })));
        };
        if !namespace.allow_tags_filter {
            let code = ErrorCode::NotAvailable;
            return Err(setting_disabled(code, channel, "allow_tags_filter", ctx));
        }
        let filter = Filter::try_from(filter)
            .map_err(|error| CommandRefusal::new(ErrorCode::BadRequest, error.to_string()))?;
        let _tracker = ctx.rules.memory.charge_clients(filter.size_bytes());
        let filter = Some(Arc::new(TrackedFilter { filter, _tracker }));
        Ok(Some(Box::new(Self { filter, delta: false })))
    }

    /// Filters recovered publications. `None` if there is no filter.
    pub(super) fn apply_filter(&self, publications: &[Publication]) -> Option<Vec<Publication>> {
        let filter = self.filter.as_ref()?;
        let matching = publications.iter().filter(|it| filter.filter.matches(&it.message.tags));
        Some(matching.cloned().collect())
    }
}
