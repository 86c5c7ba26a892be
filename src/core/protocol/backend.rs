//! Webhook events for the operator's backend: about users and their connections, about channels that get their first
//! subscriber or lose their last one, and about publications. The state machines detect and store the events. The node
//! sends them.
use std::collections::BTreeSet;
use std::sync::Arc;

use super::channel::Channel;
use super::ids::{ClientId, Position, Slot};
use super::message::Message;
use super::peer::{EventDetail, PendingEvent};
use super::user::{PositionField, Stamp, UserChange};

/// An unacknowledged batch is redelivered after this time. The node must have stopped trying to send it by then.
pub const REDELIVERY_MS: u64 = 10_000;

/// Selects the events that the backend receives. It must be the same on all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EventFilter {
    /// Whether to report when users come online or go offline.
    pub users: bool,
    /// Whether to report each connection of a user.
    pub connections: bool,
    /// The namespaces for which each publication is reported.
    pub publications: Option<Arc<BTreeSet<String>>>,
    /// The namespaces for which channels are reported as occupied (first subscriber) or vacated (no subscriber left).
    /// The empty string stands for channels without a namespace. `None` = no channels.
    pub namespaces: Option<Arc<BTreeSet<String>>>,
    /// The namespaces for which each user who joins or leaves a channel is reported.
    pub members: Option<Arc<BTreeSet<String>>>,
    /// After how many milliseconds a message in an inbox is reported if no device has received it.
    pub undelivered_after_ms: Option<u64>,
}

impl EventFilter {
    /// Whether a stored event is of a kind that is reported.
    pub fn includes_pending(&self, event: &PendingEvent) -> bool {
        match event.detail.as_deref() {
            None => self.includes_subject(&event.subject),
            Some(EventDetail::Connection(_)) => self.connections,
            Some(EventDetail::Publication { .. }) if event.subject.inbox_user().is_some() => {
                self.undelivered_after_ms.is_some()
            }
            Some(EventDetail::Publication { .. }) => self.includes_publications(&event.subject),
        }
    }

    /// Whether events are reported for this channel or presence entry, or for the user of this inbox.
    pub fn includes_subject(&self, subject: &Channel) -> bool {
        if subject.inbox_user().is_some() {
            return self.users;
        }
        if let Some((_, channel)) = subject.as_presence_entry() {
            return self.includes_members(&channel);
        }
        is_in_namespaces(subject, self.namespaces.as_deref())
    }

    /// Whether an event is reported for a change of the record that belongs to this inbox or channel.
    pub fn includes_change(&self, subject: &Channel, change: &UserChange) -> bool {
        if change.is_connection_change() {
            self.connections
        } else if PositionField::of(change).is_some() {
            self.undelivered_after_ms.is_some()
        } else {
            self.includes_subject(subject)
        }
    }

    /// Whether users who join and leave this channel are reported.
    pub fn includes_members(&self, channel: &Channel) -> bool {
        is_in_namespaces(channel, self.members.as_deref())
    }

    /// Whether an event passes the filter. `Dropped` events always do.
    pub fn matches(&self, kind: &EventKind) -> bool {
        match kind {
            EventKind::Online { .. } | EventKind::Offline { .. } => self.users,
            EventKind::Connected { .. } | EventKind::Disconnected { .. } => self.connections,
            EventKind::Occupied { channel } | EventKind::Vacated { channel } => {
                self.includes_subject(channel)
            }
            EventKind::Joined { channel, .. } | EventKind::Left { channel, .. } => {
                self.includes_members(channel)
            }
            EventKind::Published { channel, .. } => self.includes_publications(channel),
            EventKind::Undelivered { .. } => self.undelivered_after_ms.is_some(),
            EventKind::Dropped { .. } => true,
        }
    }

    /// Whether each publication to this channel is reported.
    pub fn includes_publications(&self, channel: &Channel) -> bool {
        is_in_namespaces(channel, self.publications.as_deref())
    }
}

/// Whether a channel that belongs to no user is in one of these namespaces.
fn is_in_namespaces(channel: &Channel, namespaces: Option<&BTreeSet<String>>) -> bool {
    let Some(namespaces) = namespaces else { return false };
    channel.user().is_none() && namespaces.contains(channel.namespace().unwrap_or_default())
}

/// One webhook event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendEvent {
    /// A unique id, which is never reused. The backend may receive an event more than once, and deduplicates by the id.
    /// Of two events about the same user or channel, the later one has the lexicographically larger id.
    pub id: String,
    /// The kind of event, with its user or channel.
    pub kind: EventKind,
    /// How long ago it happened, in milliseconds.
    pub ago_ms: u64,
}

/// The content of a webhook event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EventKind {
    /// A user has a connection.
    Online {
        /// The id from the user's token, not the name of the inbox.
        user: String,
    },
    /// A user has had no connection for the duration of `session.offline_after`. The time of the event is when the last
    /// connection closed.
    Offline {
        /// As in `Online`.
        user: String,
    },
    /// A connection of a user has opened.
    Connected {
        /// As in `Online`.
        user: String,
        /// The id that the client got in its connect reply.
        client: ClientId,
    },
    /// A connection of a user has closed.
    Disconnected {
        /// As in `Online`.
        user: String,
        /// The same id as in the connection's `Connected`.
        client: ClientId,
    },
    /// A channel has a subscriber.
    Occupied {
        /// It had no subscriber on any node before.
        channel: Channel,
    },
    /// A channel has had no subscriber for the duration of `session.offline_after`. The time of the event is when the
    /// last subscriber left.
    Vacated {
        /// An earlier `Occupied` named it.
        channel: Channel,
    },
    /// A user has joined a channel.
    Joined {
        /// The user had no subscription to it before.
        channel: Channel,
        /// As in `Online`.
        user: String,
    },
    /// A user has had no subscription to a channel for the duration of `session.offline_after`. The time of the event
    /// is when the user last unsubscribed.
    Left {
        /// An earlier `Joined` named it.
        channel: Channel,
        /// As in `Online`.
        user: String,
    },
    /// Something was published to a channel with history.
    Published {
        /// The channel whose stream has the publication.
        channel: Channel,
        /// The publication's original position. It may have a different one after a network partition.
        position: Position,
        /// The message as subscribers receive it.
        message: Arc<Message>,
    },
    /// No device has received a message in a user's inbox in time.
    Undelivered {
        /// As in `Online`.
        user: String,
        /// The message's position in the inbox.
        position: Position,
        /// It is empty if no remaining replica had it.
        message: Arc<Message>,
    },
    /// Events were dropped, because too many were waiting for the backend's acknowledgement. All events sent after this
    /// one are newer than the dropped ones.
    Dropped {
        /// An upper bound of the number of lost events: some may have been delivered before.
        count: u64,
    },
}

impl EventKind {
    /// Converts the stored form of an event. Its subject shows whether it is about a user, a channel or both.
    pub fn from_pending(event: PendingEvent) -> Self {
        let PendingEvent { subject: channel, is_present, detail, .. } = event;
        if let Some((user, channel)) = channel.as_presence_entry() {
            let user = user.to_owned();
            return if is_present {
                Self::Joined { channel, user }
            } else {
                Self::Left { channel, user }
            };
        }
        match (channel.inbox_user_id(), detail.map(|detail| *detail)) {
            (Some(user), Some(EventDetail::Publication { position, message })) => {
                Self::Undelivered { user, position, message }
            }
            (None, Some(EventDetail::Publication { position, message })) => {
                Self::Published { channel, position, message }
            }
            (Some(user), Some(EventDetail::Connection(client))) if is_present => {
                Self::Connected { user, client }
            }
            (Some(user), Some(EventDetail::Connection(client))) => {
                Self::Disconnected { user, client }
            }
            (Some(user), None) if is_present => Self::Online { user },
            (Some(user), None) => Self::Offline { user },
            (None, _) if is_present => Self::Occupied { channel },
            (None, _) => Self::Vacated { channel },
        }
    }
}

/// Events of one slot, in order. The slot's next batch follows once this one is acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventBatch {
    /// The slot of all users and channels in the events.
    pub slot: Slot,
    /// The number with which the batch is acknowledged.
    pub number: u64,
    /// Oldest first.
    pub events: Vec<BackendEvent>,
}

/// The id of the event that the change with this stamp triggered. It includes the slot, because changes of other slots
/// may have the same stamp.
pub fn event_id(Stamp { epoch, index }: Stamp, slot: Slot) -> String {
    format!("{:012x}-{:032x}-{index:012x}-{:04x}", epoch.term, { epoch.owner.0 }, slot.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Incarnation};

    #[test]
    fn ids_sort_in_event_order() {
        let id = |term, owner, index| {
            let stamp = Stamp { epoch: Epoch { term, owner: Incarnation(owner) }, index };
            [Slot(7), Slot(16_383)].map(|slot| event_id(stamp, slot))
        };
        let ids = [id(1, 9, 300), id(2, 3, 9), id(2, 3, 10), id(2, 30, 1), id(16, 0, 0)];
        assert!([0, 1].iter().all(|slot| ids.iter().map(|id| &id[*slot]).is_sorted()));
        assert_eq!(ids.as_flattened().iter().collect::<BTreeSet<_>>().len(), 10);
    }

    #[test]
    fn namespaces_select_the_reported_channels() {
        let channel = |name| Channel::parse(name).expect("a name");
        let namespaces = ["chat".to_owned(), String::new()];
        let namespaces = Some(Arc::new(namespaces.into()));
        let filter = EventFilter { users: true, namespaces, ..EventFilter::default() };
        for (name, is_reported) in
            [("chat:a", true), ("a", true), ("game:a", false), ("#bob", true), ("@bob", false)]
        {
            assert_eq!(filter.includes_subject(&channel(name)), is_reported, "{name}");
            assert!(!EventFilter::default().includes_subject(&channel(name)));
        }
        let publications =
            EventFilter { publications: filter.namespaces.clone(), ..EventFilter::default() };
        for (name, is_reported) in [("chat:a#bob,eve", true), ("game:a", false), ("#bob", false)] {
            assert_eq!(publications.includes_publications(&channel(name)), is_reported, "{name}");
        }
    }

    #[test]
    fn events_contain_unescaped_user_ids() {
        let stamp = Stamp { epoch: Epoch::NONE, index: 1 };
        let kind = |name: &str, is_present, detail: Option<EventDetail>| {
            let subject = Channel::try_from(name.to_owned()).expect("a stored name");
            let detail = detail.map(Box::new);
            EventKind::from_pending(PendingEvent { stamp, subject, is_present, ago_ms: 0, detail })
        };
        let (user, client) = ("Ng, Alice".to_owned(), ClientId(7));
        let inbox = "#Ng&comma; Alice";
        assert_eq!(kind(inbox, true, None), EventKind::Online { user: user.clone() });
        let left = kind(inbox, false, Some(EventDetail::Connection(client)));
        assert_eq!(left, EventKind::Disconnected { user, client });
        let channel = Channel::parse("chat:a").expect("a name");
        let (entry, user) = (channel.presence_entry("a,b").expect("a seat"), "a,b".to_owned());
        let left = EventKind::Left { channel: channel.clone(), user };
        assert_eq!(kind(entry.as_str(), false, None), left);
        assert_eq!(kind("chat:a", false, None), EventKind::Vacated { channel });
    }
}
