//! The versions of collections that requesters read in pages. A collection is copy-on-write, so an old version costs
//! only what has changed since, and no write waits. None of this is replicated: with the next owner, a read starts again.
use std::collections::BTreeMap;

use orbweb_protocol::collection::CollectionOp;
use orbweb_protocol::time::{Millis, PARKED_TIMEOUT_MS};
use orbweb_protocol::value::{StepOutcome, ValueResponse, ValueState};

/// The maximum number of versions per slot. A further read succeeds only if its collection doesn't change.
const READERS_MAX: usize = 256;

/// The unfinished reads of one slot.
#[derive(Debug, Default)]
pub struct PagedReads {
    /// Each reader's version, and the time of its last page.
    by_reader: BTreeMap<u64, (ValueState, Millis)>,
}

impl PagedReads {
    /// Reads a page of the reader's version, or of the `current` one if it has none.
    pub fn read(
        &mut self,
        reader: u64,
        op: &CollectionOp,
        current: ValueState,
        now: Millis,
    ) -> ValueResponse {
        let state = self.by_reader.remove(&reader).map_or(current, |(kept, _)| kept);
        let page = StepOutcome::of_page(op, state.value.as_ref());
        let version = state.version.into();

        if page.rest().is_some() && self.by_reader.len() < READERS_MAX {
            self.by_reader.insert(reader, (state, now));
        }
        ValueResponse::Page(page, version)
    }

    /// Drops the versions whose readers have stopped. Returns whether none is left.
    pub fn expire(&mut self, now: Millis) -> bool {
        self.by_reader.retain(|_, (_, read_at)| now.since(*read_at) < PARKED_TIMEOUT_MS);
        self.by_reader.is_empty()
    }
}
