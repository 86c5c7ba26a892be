//! A user's record, which outlives the user's connections: server-side subscriptions, attributes, and whether
//! there is a connection. It has the last change of each field, by stamp; a deleted field leaves a tombstone.
//! This is only bookkeeping for the holding of a slot.
mod time;

use std::cmp::Ordering;

use xxhash_rust::xxh3::Xxh3;

use crate::mutant::{Rule, without};
use crate::ownership::data::holding::{ALLOCATION, Weight};
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Epoch};
use crate::protocol::peer::{Attribute, FieldCopy, UserCopy};
use crate::protocol::time::Millis;
use crate::protocol::user::{
    ATTRIBUTES_MAX, Field, REVOCATIONS_MAX, Revoked, Stamped, Status, USER_SUBSCRIPTIONS_MAX,
    UserChange, UserState, is_reserved,
};

/// A node keeps a user's record at least this long, even if inboxes and sessions are set to end sooner.
pub const RECORD_TTL_MIN_MS: u64 = 120_000;
/// Most fields of a record, with tombstones. Above it, new fields are refused until tombstones are forgotten.
pub const FIELDS_MAX: usize = 1_024;
/// Fields in one piece of a copy, so that a piece fits into one part.
const FIELDS_PER_COPY: usize = 48;

/// A field: its last change, and what is shown of it.
#[derive(Clone, Debug)]
struct FieldState {
    last: Stamped,
    /// Since when this node knows the last change.
    since: Millis,
    shown: Shown,
    /// Whether the last change has won against an uncommitted one that its holder never had.
    has_conflict: bool,
}

/// The last committed change of a field. Only this one is shown.
#[derive(Clone, Debug)]
enum Shown {
    HasNothing,
    Last,
    Earlier(Box<Stamped>),
}

impl FieldState {
    fn committed(&self) -> Option<&Stamped> {
        match &self.shown {
            Shown::HasNothing => None,
            Shown::Last => Some(&self.last),
            Shown::Earlier(stamped) => Some(stamped),
        }
    }
}

/// The news that subscribers are told after a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UserNews {
    /// Nothing.
    None,
    /// The subscriptions or the revoked tokens have changed.
    Connections,
    /// The user has come online or gone offline.
    Status,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct UserRecord {
    /// Sorted by field. This is a vector, since most records have one or two fields.
    fields: Vec<FieldState>,
    /// How long it is kept: the longest time that a change asked for.
    ttl_ms: u64,
    /// When this node last owned it or was to hold it.
    touched: Millis,
}

/// Compares the changes only, not which are known to be committed or how long the record is kept.
impl PartialEq for UserRecord {
    fn eq(&self, other: &Self) -> bool {
        self.changes().eq(other.changes())
    }
}

impl Weight for UserRecord {
    fn weight(&self) -> usize {
        let content = |kept: &FieldState| {
            let earlier = match &kept.shown {
                Shown::Earlier(stamped) => size_of::<Stamped>() + stamped.change.len(),
                Shown::HasNothing | Shown::Last => 0,
            };
            // Twice: its name and its value are a block each, and blocks are larger than what they hold.
            2 * (kept.last.change.len() + ALLOCATION) + earlier
        };
        let fields = self.fields.capacity() * size_of::<FieldState>();
        size_of::<Self>() + fields + self.fields.iter().map(content).sum::<usize>()
    }
}

impl UserRecord {
    /// A record without fields.
    pub fn new(now: Millis) -> Self {
        Self { fields: Vec::new(), ttl_ms: RECORD_TTL_MIN_MS, touched: now }
    }

    fn find(&self, field: &Field) -> Result<usize, usize> {
        self.fields.binary_search_by(|kept| kept.last.change.field().cmp(field))
    }

    fn kept(&self, field: &Field) -> Option<&FieldState> {
        self.find(field).ok().map(|at| &self.fields[at])
    }

    /// Takes a change, unless a later one of its field is known. Returns whether it was taken.
    pub fn apply(&mut self, stamped: Stamped, ttl_ms: u64, now: Millis) -> bool {
        self.ttl_ms = self.ttl_ms.max(ttl_ms);
        let field = stamped.change.field();
        match self.find(&field) {
            Ok(at) => {
                let kept = &mut self.fields[at];
                // No two changes have the same stamp. If they had, all nodes would still take the same one.
                if kept.last >= stamped && !without(Rule::LaterStamp) {
                    return false;
                }
                let before = std::mem::replace(&mut kept.last, stamped);
                if matches!(kept.shown, Shown::Last) {
                    kept.shown = Shown::Earlier(Box::new(before));
                }
                (kept.since, kept.has_conflict) = (now, false);
            }
            Err(at) => {
                let kept = FieldState {
                    last: stamped,
                    since: now,
                    shown: Shown::HasNothing,
                    has_conflict: false,
                };
                if self.fields.is_empty() {
                    // Most records have one or two fields, but a vector would begin with room for four.
                    self.fields.reserve_exact(1);
                }
                self.fields.insert(at, kept);
            }
        }
        true
    }

    /// Notes that a change is committed, and returns what subscribers are told.
    pub fn commit(&mut self, stamped: &Stamped) -> UserNews {
        let Ok(at) = self.find(&stamped.change.field()) else { return UserNews::None };
        let kept = &mut self.fields[at];
        let known = kept.committed();
        if known.is_some_and(|known| known >= stamped) {
            return UserNews::None;
        }
        let was = known.is_some_and(|known| !known.change.is_tombstone());
        let is = !stamped.change.is_tombstone();
        kept.shown = match kept.last == *stamped {
            true => Shown::Last,
            false => Shown::Earlier(Box::new(stamped.clone())),
        };
        match &kept.last.change.field() {
            Field::Attribute(key) if is && is_reserved(key) => UserNews::Connections,
            _ if was == is => UserNews::None,
            Field::Subscription(_) => UserNews::Connections,
            Field::Status => UserNews::Status,
            Field::Attribute(_) | Field::Connection(_) => UserNews::None,
        }
    }

    /// Notes that all changes are committed.
    pub fn commit_all(&mut self) {
        self.fields.iter_mut().for_each(|kept| kept.shown = Shown::Last);
    }

    /// Changes that aren't known to be committed.
    pub fn uncommitted(&self) -> impl Iterator<Item = &Stamped> {
        let fields = self.fields.iter();
        fields.filter(|kept| kept.committed() < Some(&kept.last)).map(|kept| &kept.last)
    }

    /// The last change of each field, in the order of the fields.
    pub fn changes(&self) -> impl Iterator<Item = &Stamped> {
        self.fields.iter().map(|kept| &kept.last)
    }

    /// Whether it says that the user is connected.
    pub(crate) fn is_online(&self) -> bool {
        self.last(&Field::Status).is_some_and(|last| last.change == UserChange::Online)
    }

    /// The last change of a field.
    pub fn last(&self, field: &Field) -> Option<&Stamped> {
        self.kept(field).map(|kept| &kept.last)
    }

    /// Whether a change may have lost against one that was acknowledged earlier, by an owner that didn't have it.
    pub fn may_have_undone(&self, change: &UserChange) -> bool {
        self.kept(&change.field()).is_some_and(|it| it.has_conflict && it.last.change != *change)
    }

    /// Why a change is refused, if it is: there are too many of something.
    pub fn refuses(&self, change: &UserChange) -> Option<ErrorCode> {
        let known = self.last(&change.field());
        if known.is_some_and(|known| change.is_tombstone() || !known.change.is_tombstone()) {
            return None;
        }
        let most = match change {
            UserChange::Subscribe(_) => USER_SUBSCRIPTIONS_MAX,
            UserChange::Set { key, .. } if is_reserved(key) => REVOCATIONS_MAX,
            UserChange::Set { .. } => ATTRIBUTES_MAX,
            _ => usize::MAX,
        };
        let like = self.changes().filter(|other| is_like(&other.change, change));
        if like.count() >= most {
            return Some(ErrorCode::LimitExceeded);
        }
        // This is temporary, because tombstones are forgotten by themselves.
        let full = known.is_none() && self.fields.len() >= FIELDS_MAX;
        full.then_some(ErrorCode::TooManyRequests)
    }

    fn shown(&self) -> impl Iterator<Item = &UserChange> {
        self.fields.iter().filter_map(|kept| Some(&kept.committed()?.change))
    }

    /// The channels that the user's connections are subscribed to, in order.
    pub fn subscriptions(&self) -> Vec<Channel> {
        let channels = self.shown().filter_map(|change| match change {
            UserChange::Subscribe(channel) => Some(channel.clone()),
            _ => None,
        });
        channels.collect()
    }

    /// The attributes in the order of their keys, or only the one with this key.
    pub fn attributes(&self, key: Option<&str>) -> Vec<Attribute> {
        let attributes = self.shown().filter_map(|change| match change {
            UserChange::Set { key, value } if !is_reserved(key) => {
                Some(Attribute { key: key.clone(), value: value.clone() })
            }
            _ => None,
        });
        attributes.filter(|it| key.is_none_or(|key| *it.key == *key)).collect()
    }

    /// The connections that are there, as far as they were noted.
    pub fn connections(&self) -> impl Iterator<Item = ClientId> {
        self.changes().filter_map(|last| match last.change {
            UserChange::Connected(client) => Some(client),
            _ => None,
        })
    }

    /// How many connections are noted, with those that have ended.
    pub fn connections_kept(&self) -> usize {
        let fields = self.fields.iter();
        fields.filter(|kept| kept.last.change.is_of_connection()).count()
    }

    /// The part of the record that the user's connections are told.
    pub fn state(&self) -> UserState {
        let channels = self.subscriptions();
        let revoked = self.shown().filter_map(|change| Some(Revoked::of(change)?.0));
        match revoked.collect::<Vec<_>>() {
            none if none.is_empty() => UserState::Subscriptions(channels),
            revoked => UserState::Revoking { channels, revoked },
        }
    }

    /// Whether the user is connected.
    pub fn status(&self, now: Millis) -> Status {
        let Some(kept) = self.kept(&Field::Status) else { return Status::Unknown };
        match kept.committed().map(|stamped| &stamped.change) {
            Some(UserChange::Online) => Status::Online,
            Some(UserChange::Offline { ago_ms }) => {
                Status::Offline(ago_ms.saturating_add(now.since(kept.since)))
            }
            _ => Status::Unknown,
        }
    }

    /// For how many milliseconds it is kept at least.
    pub fn ttl_ms(&self) -> u64 {
        self.ttl_ms
    }

    /// The highest epoch in which one of its fields was changed.
    pub fn epoch(&self) -> Option<Epoch> {
        self.changes().map(|stamped| stamped.stamp.epoch).max()
    }

    /// Whether nothing is left of it.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Adds the changes to a fingerprint.
    pub fn update(&self, hash: &mut Xxh3) {
        for Stamped { stamp, change } in self.changes() {
            hash.update(&stamp.epoch.term.to_le_bytes());
            hash.update(&stamp.epoch.owner.0.to_le_bytes());
            hash.update(&stamp.index.to_le_bytes());
            match change {
                UserChange::Subscribe(c) | UserChange::Unsubscribe(c) => {
                    hash.update(c.as_str().as_bytes());
                }
                UserChange::Set { key, .. } | UserChange::Delete { key } => {
                    hash.update(key.as_bytes());
                }
                UserChange::Online | UserChange::Offline { .. } => {}
                UserChange::Connected(_) | UserChange::Disconnected(_) => {}
            }
        }
    }
}

/// Whether two changes count towards the same limit.
fn is_like(one: &UserChange, other: &UserChange) -> bool {
    let own =
        |change: &UserChange| matches!(change, UserChange::Set { key, .. } if is_reserved(key));
    std::mem::discriminant(one) == std::mem::discriminant(other) && own(one) == own(other)
}

// Copies.
impl UserRecord {
    /// Copies of all of it, in pieces.
    pub fn copies(&self, user: &Channel, now: Millis) -> Vec<UserCopy> {
        let copy = |kept: &FieldState| FieldCopy {
            stamped: kept.last.clone(),
            committed: matches!(kept.shown, Shown::Last),
            age_ms: now.since(kept.since),
        };
        let fields: Vec<FieldCopy> = self.fields.iter().map(copy).collect();
        let pieces = fields.chunks(FIELDS_PER_COPY);
        let (user, ttl_ms) = (user.clone(), self.ttl_ms);
        pieces
            .map(|fields| UserCopy { user: user.clone(), ttl_ms, fields: fields.to_vec() })
            .collect()
    }

    /// Adds what a copy has and this record lacks. The functions say which changes each of the two holders has had.
    pub fn merge(
        &mut self,
        copy: UserCopy,
        had_here: impl Fn(&Stamped) -> bool,
        had_there: impl Fn(&Stamped) -> bool,
        now: Millis,
    ) {
        for FieldCopy { stamped, committed, age_ms } in copy.fields {
            let field = stamped.change.field();
            let expired = stamped.change.is_tombstone() && age_ms >= 2 * copy.ttl_ms;
            // No node can come back any more with what this tombstone deleted, so it isn't needed. But with its range
            // and without the tombstone, this node would make others forget it, too.
            if expired && self.kept(&field).is_none() && !had_there(&stamped) {
                continue;
            }
            let conflicts = self.kept(&field).is_some_and(|kept| match kept.last.cmp(&stamped) {
                Ordering::Less => kept.committed() < Some(&kept.last) && !had_there(&kept.last),
                Ordering::Equal => false,
                Ordering::Greater => !committed && !had_here(&stamped),
            });
            self.apply(stamped.clone(), copy.ttl_ms, now - age_ms);
            if let Ok(at) = self.find(&field) {
                self.fields[at].has_conflict |= conflicts;
            }
            if committed {
                self.commit(&stamped);
            }
        }
    }
}

/// The fingerprint of a user's state, by which gateways and owners compare it; 0 if the state is empty.
pub fn user_digest(state: &UserState) -> u64 {
    match state {
        UserState::Subscriptions(channels) if !channels.is_empty() => names(channels).digest(),
        UserState::Revoking { channels, revoked } => {
            let mut hash = names(channels);
            for revoked in revoked {
                match revoked {
                    Revoked::Token(id) => hash.update(id.as_bytes()),
                    Revoked::MadeBefore(time) => hash.update(&time.to_le_bytes()),
                }
                hash.update(&[1]);
            }
            hash.digest()
        }
        // How long ago a user left isn't in it, because that changes all the time.
        UserState::Status(status) => u64::from(status.is_online()),
        UserState::Subscriptions(_) | UserState::None => 0,
    }
}

fn names(channels: &[Channel]) -> Xxh3 {
    let mut hash = Xxh3::new();
    for channel in channels {
        hash.update(channel.as_str().as_bytes());
        hash.update(&[0]);
    }
    hash
}

/// Adds the fingerprints of users' states, sorted by channel, to the fingerprint of the ends of streams.
pub fn with_users<'a>(tops: u64, users: impl Iterator<Item = (&'a Channel, u64)>) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(&tops.to_le_bytes());
    for (channel, digest) in users.filter(|(_, digest)| *digest != 0) {
        hash.update(channel.as_str().as_bytes());
        hash.update(&digest.to_le_bytes());
    }
    hash.digest()
}

#[cfg(test)]
mod tests;
