//! A client's wishes for a channel: only some of the publications, or only what changed in each.
use std::sync::Arc;

use crate::config::channels::{Namespace, SlowConsumerPolicy};
use crate::memory::MemoryTracker;
use crate::protocol::channel::Channel;
use crate::protocol::client::Filter;
use crate::protocol::client::command::SubscribeRequest;
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::Publication;

use super::{CommandRefusal, Context, setting_disabled};

/// The only delta format that SDKs know.
const FOSSIL: &str = "fossil";

/// A filter and the memory that it takes.
#[derive(Debug)]
pub(in crate::gateway) struct TrackedFilter {
    pub(in crate::gateway) filter: Filter,
    _tracker: MemoryTracker,
}

impl PartialEq for TrackedFilter {
    fn eq(&self, other: &Self) -> bool {
        self.filter == other.filter
    }
}

impl Eq for TrackedFilter {}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gateway) struct DeliveryOptions {
    /// The publications that the client wants; `None` = all.
    pub(in crate::gateway) filter: Option<Arc<TrackedFilter>>,
    /// Whether it keeps each payload, and wants only what changed in the next one.
    pub(in crate::gateway) delta: bool,
}

impl DeliveryOptions {
    /// Those of a subscribe command that the namespace allows; `None` = the client takes everything as it is.
    pub(super) fn from_request(
        request: &SubscribeRequest<'_>,
        channel: &Channel,
        namespace: &Namespace,
        ctx: Context<'_>,
    ) -> Result<Option<Box<Self>>, CommandRefusal> {
        let Some(filter) = request.tf.clone() else {
            // A publication that is dropped for a slow client would be missing in what it keeps.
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

    /// The publications that the client wants, of those that it missed.
    pub(super) fn apply_filter(&self, publications: &[Publication]) -> Option<Vec<Publication>> {
        let filter = self.filter.as_ref()?;
        let matching = publications.iter().filter(|it| filter.filter.matches(&it.message.tags));
        Some(matching.cloned().collect())
    }
}
