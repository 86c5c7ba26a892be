//! Replays the changes of a slot's owner on its followers.
use super::SlotData;
use super::detached::{Appended, DetachedEntry};
use crate::data::stream::Entry;
use orbweb_protocol::ids::Position;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::Change;
use orbweb_protocol::time::Millis;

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
}
