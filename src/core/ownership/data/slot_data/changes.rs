//! Applies and commits the changes of a slot's replication log: on the owner, on its followers, and in a replay of the
//! disk.
use super::SlotData;
use super::detached::{Appended, DetachedEntry};
use crate::data::stream::Entry;
use crate::data::user::UserNotification;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{OperationId, Publication};
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::Change;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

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
    /// The publication.
    pub publication: Publication,
    /// The operation that created it.
    pub operation: OperationId,
}

impl SlotData {
    /// Applies a change that the slot's owner made.
    pub fn apply(&mut self, change: &Change, now: Millis) {
        self.invalidate_digest();
        match change {
            Change::Publish { channel, options, previous, entry, key, event } => {
                if let Some(stamp) =
                    event.as_deref().filter(|_| !is_disabled(Rule::FollowersKeepEvents))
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
                self.keys.record(channel, key.clone(), (operation, position), ttl_ms, now);
                let entry = match self.streams.get_mut(channel) {
                    Some(mut stream) => {
                        stream.set_options(*options);
                        stream.append_replicated(previous, entry, now).err()
                    }
                    None => Some(entry),
                };
                if let Some(entry) = entry {
                    self.add_detached(
                        channel,
                        DetachedEntry { options: *options, previous, entry },
                        now,
                    );
                }
                self.reattach(channel, Appended::Only(operation), now);
                self.drop_removed(channel, false);
            }
            Change::CreateStream { channel, options, epoch } => {
                self.create_stream(channel, *options, *epoch, now);
            }
            Change::DeleteStream { channel, position } => self.remove_stream(channel, *position),
            Change::User { user, ttl_ms, operation, stamped, range } => {
                self.record_range(*range, now);
                self.update_user(user, *ttl_ms, *operation, stamped.clone(), now);
            }
            Change::PurgeUserTombstones { user, up_to } => self.purge_user_tombstones(user, *up_to),
            Change::Remove { channel, removal, operation } => {
                self.remove(channel, removal, *operation, now);
                self.drop_removed(channel, false);
            }
            Change::EventsDelivered { watermarks, .. } => self.acknowledge_events(watermarks),
            Change::IdempotencyKey { channel, key, operation, range } => {
                self.record_range(*range, now);
                self.record_key_only(channel, key.clone(), *operation, now);
            }
            Change::ForgetRequesters { requesters } => {
                self.applied.retain(|requester| !requesters.contains(&requester));
            }
            Change::TakeOverValues { epoch, base } => self.values.take_over(*epoch, *base, now),
            Change::Values { change, lowest_pending, link } => {
                self.values.apply(change, *lowest_pending, *link, now);
                change.replies.iter().for_each(|reply| self.applied.record(reply.operation));
            }
            Change::PurgeValueTombstones { keys } => {
                self.values.existing_mut().into_iter().for_each(|values| values.purge(keys));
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
            Change::Values { change, .. } => {
                if let Some(table) = self.values.existing_mut() {
                    table.commit(Stamp { epoch: change.epoch, index });
                }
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
