//! Applies and commits the changes of a slot's replication log: on the owner, on its followers, and in a replay of the
//! disk.
use std::sync::Arc;

use super::SlotData;
use super::detached::{Appended, DetachedEntry};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{Message, OperationId, Publication};
use orbweb_protocol::peer::{Change, ENTRY_OVERHEAD_BYTES, EntrySnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_streams::stream::{Entry, Stream};
use orbweb_users::record::UserNotification;

/// Where a change comes from. A filter selects the webhook events that a change of a user's record creates.
#[derive(Clone, Copy, Debug)]
pub enum ChangeSource<'a> {
    /// This node owns the slot, and has just made the change.
    Proposal(&'a EventFilter),
    /// Another node owns the slot, and has sent the change.
    Owner(&'a EventFilter),
    /// The disk. All events are created, because the filter isn't known yet.
    Disk,
}

/// A publication that has no position yet.
#[derive(Clone, Debug)]
pub struct NewPublication {
    /// The channel whose stream it continues or creates.
    pub channel: Channel,
    /// The channel's configuration, which the stream adopts.
    pub options: ChannelOptions,
    /// The operation that first published it.
    pub operation: OperationId,
    /// The payload with its metadata.
    pub message: Arc<Message>,
    /// Its idempotency key, if it has one.
    pub key: Option<Arc<str>>,
    /// How long it is retained: the history's TTL, or less if it comes from a backup.
    pub ttl_ms: u64,
    /// Whether it creates a webhook event.
    pub creates_event: bool,
}

impl NewPublication {
    /// A publication with the history's TTL, and without an idempotency key or a webhook event.
    pub fn new(
        channel: Channel,
        options: ChannelOptions,
        operation: OperationId,
        message: Arc<Message>,
    ) -> Self {
        let (key, ttl_ms) = (None, options.history_ttl_ms);
        Self { channel, options, operation, message, key, ttl_ms, creates_event: false }
    }
}

/// The result of a commit.
#[derive(Clone, PartialEq, Debug)]
pub enum Committed {
    /// Subscribers get nothing for this change.
    Nothing,
    /// The publication can be delivered.
    Publication(CommittedPublication),
    /// The publication is detached. It must be committed again once it is attached to its stream.
    Detached,
    /// A field of a user's record is visible.
    Record(UserNotification),
}

/// A committed publication, ready for delivery.
#[derive(Clone, PartialEq, Debug)]
pub struct CommittedPublication {
    /// The previous position, as requesters know it.
    pub previous: Position,
    /// The message with its position in the stream.
    pub publication: Publication,
    /// The operation that created it.
    pub operation: OperationId,
}

impl SlotData {
    /// Returns the change with this stamp that appends a publication.
    pub fn next_publication(&self, new: NewPublication, stamp: Stamp) -> Change {
        let NewPublication { channel, options, operation, message, key, ttl_ms, .. } = new;
        let (previous, Position { epoch, offset }) = match self.stream(&channel) {
            Some(stream) => (stream.position(), stream.next_position(stamp)),
            None => (Stream::start(stamp), Position { offset: 1, ..Stream::start(stamp) }),
        };
        let previous = Some(previous).filter(|previous| previous.epoch != epoch);
        let entry = EntrySnapshot {
            publication: Publication { epoch, offset, message },
            operation,
            ttl_ms,
        };
        let event = new.creates_event.then(|| Box::new(stamp));
        Change::Publish { channel, options, previous, entry, key, event }
    }

    /// Applies a change of the replication log.
    pub fn apply(&mut self, change: &Change, source: ChangeSource<'_>, now: Millis) {
        self.invalidate_digest();
        // The owner keeps removed publications until they are committed, because their senders wait for the result.
        let is_proposal = matches!(source, ChangeSource::Proposal(_));
        match change {
            Change::Publish { channel, options, previous, entry, key, event } => {
                if let Some(stamp) = event
                    .as_deref()
                    .filter(|_| is_proposal || !is_disabled(Rule::FollowersKeepEvents))
                {
                    self.record_publication_event(channel, *stamp, &entry.publication, now);
                }
                let entry = Entry::from_snapshot(entry.clone(), now);
                let Position { epoch, offset } = entry.publication.position();
                let implied = Position { epoch, offset: offset.saturating_sub(1) };
                let previous = previous.unwrap_or(implied);
                if offset == 1 && previous == implied {
                    self.create_stream(channel, *options, epoch, now);
                }
                let operation = entry.operation;
                self.applied.record(operation);
                let position = entry.publication.position();
                let ttl_ms = options.history_ttl_ms;
                if let Some(key) = key {
                    self.keys.record(channel, key.clone(), operation, position, ttl_ms, now);
                }
                let entry = match self.streams.get_mut(channel) {
                    Some(mut stream) => {
                        stream.set_options(*options);
                        let rejected = stream.append(previous, entry, now).err();
                        if is_proposal {
                            stream.continue_epoch();
                        }
                        rejected
                    }
                    None => Some(entry),
                };
                if let Some(entry) = entry {
                    debug_assert!(
                        !is_proposal,
                        "{channel} doesn't end at {previous:?} on its owner"
                    );
                    self.add_detached(
                        channel,
                        DetachedEntry { options: *options, previous, entry },
                        now,
                    );
                }
                self.reattach(channel, Appended::Only(operation), now);
                self.drop_removed(channel, is_proposal);
            }
            Change::CreateStream { channel, options, epoch } => {
                self.create_stream(channel, *options, *epoch, now);
            }
            Change::DeleteStream { channel, position } => self.remove_stream(channel, *position),
            Change::Gaps { channel, position, gaps, epoch } => {
                if let Some(mut stream) = self.streams.get_mut(channel)
                    && stream.position() == *position
                {
                    stream.add_gaps(gaps);
                    if let Some(epoch) = epoch {
                        stream.start_empty_epoch(*epoch, now);
                    }
                }
            }
            Change::User { user, ttl_ms, operation, stamped, range } => {
                let creates_event = match source {
                    ChangeSource::Proposal(filter) | ChangeSource::Owner(filter) => {
                        filter.includes_change(user, &stamped.change)
                    }
                    ChangeSource::Disk => true,
                };
                if creates_event {
                    self.record_event(user, stamped, now);
                }
                self.record_range(*range, now);
                self.update_user(user, *ttl_ms, *operation, stamped.clone(), now);
            }
            Change::PurgeUserTombstones { user, up_to } => self.purge_user_tombstones(user, *up_to),
            Change::Remove { channel, removal, operation } => {
                self.remove(channel, removal, *operation, now);
                self.drop_removed(channel, is_proposal);
            }
            Change::EventsDelivered { watermarks, .. } => self.acknowledge_events(watermarks),
            Change::IdempotencyKey { channel, key, operation, range } => {
                self.record_range(*range, now);
                self.record_key_only(channel, key.clone(), *operation, now);
            }
            Change::ForgetRequesters { requesters } => {
                self.applied.retain(|requester| !requesters.contains(&requester));
            }
            // A follower joins the parts before it applies their change.
            Change::ValuesPart { .. } => {}
            Change::TakeOverValues { epoch, base } => self.values.take_over(*epoch, *base, now),
            Change::Values { change, lowest_pending, link } => {
                self.values.apply(change, *lowest_pending, *link, now);
                for reply in &change.replies {
                    self.applied.record(reply.operation);
                }
            }
            Change::PurgeValueTombstones { keys } => {
                if let Some(values) = self.values.existing_mut() {
                    values.purge(keys);
                }
            }
        }
    }

    /// Makes the applied change with this index visible. For a publication or values, that includes the earlier ones.
    pub fn commit(&mut self, index: u64, change: &Change) -> Committed {
        match change {
            Change::Publish { channel, entry, .. } => {
                let position = entry.publication.position();
                match self.commit_publication(channel, position) {
                    Some(publication) => Committed::Publication(publication),
                    None if self.is_detached(channel, position) => Committed::Detached,
                    None => Committed::Nothing,
                }
            }
            Change::User { user, stamped, .. } => {
                let notification =
                    self.users.get_mut(user).map(|mut record| record.commit(stamped));
                notification.map_or(Committed::Nothing, Committed::Record)
            }
            Change::Values { change: values, .. } if change.writes_values() => {
                self.commit_values(Stamp { epoch: values.epoch, index });
                Committed::Nothing
            }
            _ => Committed::Nothing,
        }
    }

    /// Marks the publication at a position, and all earlier ones on the branch, as committed. Returns it, or `None` if
    /// it isn't on the branch.
    pub(super) fn commit_publication(
        &mut self,
        channel: &Channel,
        position: Position,
    ) -> Option<CommittedPublication> {
        let mut stream = self.streams.get_mut(channel)?;
        let (previous, entry) = stream.entry(position.offset)?;
        let (publication, operation) = (entry.publication.clone(), entry.operation);
        if publication.epoch != position.epoch {
            return None;
        }
        stream.commit(position.offset);
        let previous = stream.previous_for_clients(previous);
        drop(stream);
        self.drop_removed(channel, true);
        Some(CommittedPublication { previous, publication, operation })
    }
}

/// The approximate size of a change in bytes.
pub(crate) fn change_bytes(change: &Change) -> usize {
    match change {
        Change::Publish { entry, .. } => {
            entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES
        }
        Change::User { stamped, .. } => stamped.change.len() + ENTRY_OVERHEAD_BYTES,
        Change::Remove { removal, .. } => (removal.last_positions.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::EventsDelivered { watermarks, .. } => (watermarks.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::IdempotencyKey { key, .. } => key.len() + ENTRY_OVERHEAD_BYTES,
        Change::Values { change, .. } | Change::ValuesPart { change, .. } => change.size_bytes(),
        Change::PurgeValueTombstones { keys } => {
            keys.iter().map(|it| it.key.name().len() + ENTRY_OVERHEAD_BYTES).sum()
        }
        Change::ForgetRequesters { requesters } => requesters.len() * ENTRY_OVERHEAD_BYTES,
        Change::Gaps { gaps, .. } => (gaps.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::CreateStream { .. }
        | Change::DeleteStream { .. }
        | Change::PurgeUserTombstones { .. }
        | Change::TakeOverValues { .. } => ENTRY_OVERHEAD_BYTES,
    }
}
