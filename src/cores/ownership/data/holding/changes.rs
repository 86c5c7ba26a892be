//! The changes of a slot's owner, as its followers repeat them.
use super::Holding;
use super::loose::{Arrived, Loose};
use crate::mutant::{Rule, without};
use crate::ownership::data::stream::Entry;
use crate::protocol::ids::Position;
use crate::protocol::peer::Change;
use crate::protocol::time::Millis;

impl Holding {
    /// Applies a change that the slot's owner made.
    pub fn apply(&mut self, change: &Change, now: Millis) {
        self.changed();
        match change {
            Change::Publish { channel, options, follows, entry, key, event } => {
                if let Some(stamp) =
                    event.as_deref().filter(|_| !without(Rule::FollowersKeepEvents))
                {
                    self.note_publication(channel, *stamp, &entry.publication, now);
                }
                let entry = Entry::from_copy(entry.clone(), now);
                let Position { epoch, offset } = entry.publication.position();
                let plain = Position { epoch, offset: offset.saturating_sub(1) };
                let follows = follows.unwrap_or(plain);
                if offset == 1 && follows == plain {
                    self.begin(channel, *options, epoch, now);
                }
                let operation = entry.operation;
                self.applied.note(operation);
                let name = entry.publication.position();
                let ttl_ms = options.history_ttl_ms;
                self.keys.remember(channel, key.clone(), (operation, name), ttl_ms, now);
                let entry = match self.streams.get_mut(channel) {
                    Some(mut stream) => {
                        stream.set_options(*options);
                        stream.place(follows, entry, now).err()
                    }
                    None => Some(entry),
                };
                if let Some(entry) = entry {
                    self.take_in(channel, Loose { options: *options, follows, entry }, now);
                }
                self.place_loose(channel, Arrived::Only(operation), now);
                self.drop_removed_from_line(channel, false);
            }
            Change::Begin { channel, options, epoch } => {
                self.begin(channel, *options, *epoch, now);
            }
            Change::Forget { channel, position } => self.forget(channel, *position),
            Change::User { user, ttl_ms, operation, stamped, range } => {
                self.note_range(*range, now);
                self.change_user(user, *ttl_ms, *operation, stamped.clone(), now);
            }
            Change::ForgetUser { user, upto } => self.forget_user(user, *upto),
            Change::Remove { channel, removal, operation } => {
                self.remove(channel, removal, *operation, now);
                self.drop_removed_from_line(channel, false);
            }
            Change::Told { past, .. } => self.pass_events(past),
            Change::Key { channel, key, operation, range } => {
                self.note_range(*range, now);
                self.note_shown(channel, key.clone(), *operation, now);
            }
            Change::ForgetGateways { gateways } => {
                self.applied.retain(|gateway| !gateways.contains(&gateway));
            }
            Change::TakeOverValues { epoch, base } => self.values.take_over(*epoch, *base, now),
            Change::Values { change, lowest, link } => {
                self.values.apply(change, *lowest, *link, now);
                change.replies.iter().for_each(|reply| self.applied.note(reply.operation));
            }
            Change::ForgetValues { keys } => {
                self.values.existing().into_iter().for_each(|values| values.forget(keys));
            }
        }
    }
}
