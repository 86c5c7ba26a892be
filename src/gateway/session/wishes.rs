//! A client's wishes for a channel: only some of the publications, or only what changed in each.
use std::sync::Arc;

use crate::config::channels::{Namespace, SlowReader};
use crate::memory::Meter;
use crate::protocol::channel::Channel;
use crate::protocol::client::Filter;
use crate::protocol::client::command::SubscribeRequest;
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::Publication;

use super::{CommandRefusal, Scene, switched_off};

/// The only delta format that SDKs know.
const FOSSIL: &str = "fossil";

/// A filter and the memory that it takes.
#[derive(Debug)]
pub(in crate::gateway) struct Sieve {
    pub(in crate::gateway) filter: Filter,
    _meter: Meter,
}

impl PartialEq for Sieve {
    fn eq(&self, other: &Self) -> bool {
        self.filter == other.filter
    }
}

impl Eq for Sieve {}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gateway) struct Wishes {
    /// The publications that the client wants; `None` = all.
    pub(in crate::gateway) filter: Option<Arc<Sieve>>,
    /// Whether it keeps each payload, and wants only what changed in the next one.
    pub(in crate::gateway) delta: bool,
}

impl Wishes {
    /// Those of a subscribe command that the namespace allows; `None` = the client takes everything as it is.
    pub(super) fn of(
        request: &SubscribeRequest<'_>,
        channel: &Channel,
        namespace: &Namespace,
        scene: Scene<'_>,
    ) -> Result<Option<Box<Self>>, CommandRefusal> {
        let Some(filter) = request.tf.clone() else {
            // A publication that is dropped for a slow client would be missing in what it keeps.
            let keeps_all = namespace.slow_reader == SlowReader::Disconnect;
            let delta = namespace.delta && keeps_all && request.delta == FOSSIL;
            return Ok(delta.then(|| Box::new(Self { filter: None, delta })));
        };
        if !namespace.allow_tags_filter {
            let code = ErrorCode::NotAvailable;
            return Err(switched_off(code, channel, "allow_tags_filter", scene));
        }
        let filter = Filter::try_from(filter)
            .map_err(|error| CommandRefusal::because(ErrorCode::BadRequest, error.to_string()))?;
        let _meter = scene.rules.memory.taken(filter.bytes());
        let filter = Some(Arc::new(Sieve { filter, _meter }));
        Ok(Some(Box::new(Self { filter, delta: false })))
    }

    /// The publications that the client wants, of those that it missed.
    pub(super) fn wanted(&self, publications: &[Publication]) -> Option<Vec<Publication>> {
        let filter = self.filter.as_ref()?;
        let wanted = publications.iter().filter(|it| filter.filter.matches(&it.message.tags));
        Some(wanted.cloned().collect())
    }
}
