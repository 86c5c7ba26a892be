//! Work on streams, users and values that slots defer, so that it is done for all of them together: after the current event, or at a later tick.
use std::collections::BTreeSet;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::time::Millis;

/// The slots with deferred work, by kind of work. This node may have lost some of these slots since.
#[derive(Debug, Default)]
pub(crate) struct PendingWork {
    /// Slots that may have expired values or old tombstones to remove.
    pub(crate) due_values: BTreeSet<Slot>,
    /// Slots that may have an uncommitted change in parts.
    pub(crate) large_writes: BTreeSet<Slot>,
    /// When they were last reported as busy.
    pub(crate) large_writes_reported_at: Millis,
    /// Slots that may have streams whose beginning is on missing nodes.
    pub(crate) with_continuations: BTreeSet<Slot>,
    /// Slots with subscribers.
    pub(crate) with_subscribers: BTreeSet<Slot>,
    /// Requesters that may be among the subscribers of these slots.
    pub(crate) requesters: BTreeSet<Incarnation>,
    /// Slots that may have webhook events to dispatch.
    pub(crate) with_events: BTreeSet<Slot>,
    /// Users who have lost their last connection, ordered by the start of their offline timers. Each user appears once,
    /// however often the user reconnects.
    pub(crate) offline_timers: BTreeSet<(Millis, Slot, Channel)>,
    /// Users whose connections must be checked again.
    pub(crate) connection_rechecks: BTreeSet<(Slot, Channel)>,
}
