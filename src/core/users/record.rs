//! A user record, which outlives the user's connections: server-side subscriptions, attributes, and online status. Each
//! field is a last-writer-wins register ordered by stamp, and a deleted field leaves a tombstone. This module only does
//! the bookkeeping for a slot's data.
mod expiry;
mod positions;

use std::cmp::Ordering;
use std::hash::Hash as _;

use xxhash_rust::xxh3::Xxh3;

use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::memory_size::{ALLOC_OVERHEAD, MemorySize};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Epoch};
use orbweb_protocol::peer::{Attribute, FieldSnapshot, UserSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{
    ATTRIBUTES_MAX, CLIENT_ATTRIBUTES_MAX, PositionField, REVOCATIONS_MAX, RecordField,
    RecordState, StampedChange, Status, TokenRevocation, USER_SUBSCRIPTIONS_MAX, UserChange,
    UserState, is_reserved,
};

/// Minimum TTL of a user record, even if inboxes and sessions are configured to expire sooner.
pub const RECORD_TTL_MIN_MS: u64 = 120_000;
/// Maximum number of fields in a record, including tombstones. Above it, new fields are refused until tombstones are
/// purged. Positions and connections have limits of their own.
pub const FIELDS_MAX: usize = 1_024;
/// Fields per snapshot chunk, chosen so that a chunk fits in one snapshot part.
const FIELDS_PER_CHUNK: usize = 48;

/// How far one kind of writer may fill a record.
#[derive(Clone, Copy)]
struct Limits {
    attributes: usize,
    fields: usize,
}

/// The state of one field: its last change, and the change that is visible to readers.
#[derive(Clone, Debug)]
struct FieldState {
    last: StampedChange,
    /// When this node learned of the last change.
    updated_at: Millis,
    visible: Visible,
    /// Whether the last change won against an uncommitted change that its replica had never applied.
    has_conflict: bool,
}

/// The last committed change of a field. Only this one is visible.
#[derive(Clone, Debug)]
enum Visible {
    None,
    Last,
    Earlier(Box<StampedChange>),
}

impl FieldState {
    fn committed(&self) -> Option<&StampedChange> {
        match &self.visible {
            Visible::None => None,
            Visible::Last => Some(&self.last),
            Visible::Earlier(stamped) => Some(stamped),
        }
    }
}

/// The notification that subscribers get after a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UserNotification {
    /// No notification.
    None,
    /// The subscriptions or the revoked tokens have changed.
    Connections,
    /// The user has come online or gone offline.
    Status,
    /// An attribute has changed.
    Attributes,
}

/// The optional parts of the state that a user's connections get.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateParts {
    /// Where the subscriptions began. They don't affect the state's fingerprint.
    pub starts: bool,
    /// The attributes with their values.
    pub attributes: bool,
}

/// The replicated state of one user: subscriptions, attributes and online status.
#[derive(Clone, Debug)]
pub struct UserRecord {
    /// Sorted by field. This is a vector because most records have one or two fields.
    fields: Vec<FieldState>,
    /// The longest TTL that any change has requested.
    ttl_ms: u64,
    /// When this node was last an owner or a designated replica of the record.
    touched_at: Millis,
}

/// Compares only the changes, and ignores their commit state and the TTL.
impl PartialEq for UserRecord {
    fn eq(&self, other: &Self) -> bool {
        self.changes().eq(other.changes())
    }
}

impl MemorySize for UserRecord {
    fn memory_size(&self) -> usize {
        let content_size = |state: &FieldState| {
            let earlier = match &state.visible {
                Visible::Earlier(stamped) => size_of::<StampedChange>() + stamped.change.len(),
                Visible::None | Visible::Last => 0,
            };
            // Doubled: the name and the value are separate allocations, and allocations are larger than their contents.
            2 * (state.last.change.len() + ALLOC_OVERHEAD) + earlier
        };
        let fields = self.fields.capacity() * size_of::<FieldState>();
        size_of::<Self>() + fields + self.fields.iter().map(content_size).sum::<usize>()
    }
}

impl UserRecord {
    /// Creates a record without fields.
    pub fn new(now: Millis) -> Self {
        Self { fields: Vec::new(), ttl_ms: RECORD_TTL_MIN_MS, touched_at: now }
    }

    fn find(&self, field: &RecordField) -> Result<usize, usize> {
        self.fields.binary_search_by(|state| state.last.change.field().cmp(field))
    }

    fn field_state(&self, field: &RecordField) -> Option<&FieldState> {
        self.find(field).ok().map(|index| &self.fields[index])
    }

    /// Applies a change, unless its field has a later one. Returns whether it was applied.
    pub fn apply(&mut self, stamped: StampedChange, ttl_ms: u64, now: Millis) -> bool {
        self.ttl_ms = self.ttl_ms.max(ttl_ms);
        let field = stamped.change.field();
        match self.find(&field) {
            Ok(index) => {
                let state = &mut self.fields[index];
                // Stamps are unique. Even if they weren't, all nodes would pick the same change.
                if state.last >= stamped && !is_disabled(Rule::LaterStampWins) {
                    return false;
                }
                let before = std::mem::replace(&mut state.last, stamped);
                if matches!(state.visible, Visible::Last) {
                    state.visible = Visible::Earlier(Box::new(before));
                }
                (state.updated_at, state.has_conflict) = (now, false);
            }
            Err(index) => {
                let state = FieldState {
                    last: stamped,
                    updated_at: now,
                    visible: Visible::None,
                    has_conflict: false,
                };
                if self.fields.is_empty() {
                    // Most records have one or two fields, but a vector would start with a capacity of four.
                    self.fields.reserve_exact(1);
                }
                self.fields.insert(index, state);
            }
        }
        true
    }

    /// Marks a change as committed, and returns the notification for subscribers.
    pub fn commit(&mut self, stamped: &StampedChange) -> UserNotification {
        let Ok(index) = self.find(&stamped.change.field()) else { return UserNotification::None };
        let state = &mut self.fields[index];
        let known = state.committed();
        if known.is_some_and(|known| known >= stamped) {
            return UserNotification::None;
        }
        let existed = known.is_some_and(|known| !known.change.is_tombstone());
        let exists = !stamped.change.is_tombstone();
        state.visible = match state.last == *stamped {
            true => Visible::Last,
            false => Visible::Earlier(Box::new(stamped.clone())),
        };
        match &state.last.change.field() {
            _ if PositionField::of(&stamped.change).is_some() => UserNotification::None,
            RecordField::Attribute(key) if !is_reserved(key) && (existed || exists) => {
                UserNotification::Attributes
            }
            RecordField::Attribute(key) if exists && is_reserved(key) => {
                UserNotification::Connections
            }
            _ if existed == exists => UserNotification::None,
            RecordField::Subscription(_) => UserNotification::Connections,
            RecordField::Status => UserNotification::Status,
            RecordField::Attribute(_) | RecordField::Connection(_) => UserNotification::None,
        }
    }

    /// Marks all changes as committed.
    pub fn commit_all(&mut self) {
        for state in &mut self.fields {
            state.visible = Visible::Last;
        }
    }

    /// Changes that aren't known to be committed.
    pub fn uncommitted(&self) -> impl Iterator<Item = &StampedChange> {
        let fields = self.fields.iter();
        fields.filter(|state| state.committed() < Some(&state.last)).map(|state| &state.last)
    }

    /// The last change of each field, in field order.
    pub fn changes(&self) -> impl Iterator<Item = &StampedChange> {
        self.fields.iter().map(|state| &state.last)
    }

    /// Whether the last status change, committed or not, marks the user as online.
    pub fn is_online(&self) -> bool {
        self.last(&RecordField::Status).is_some_and(|last| last.change == UserChange::Online)
    }

    /// The last change of a field.
    pub fn last(&self, field: &RecordField) -> Option<&StampedChange> {
        self.field_state(field).map(|state| &state.last)
    }

    /// Whether a change may have lost to one that was acknowledged earlier, by an owner that didn't have this change.
    pub fn may_have_overwritten(&self, change: &UserChange) -> bool {
        self.field_state(&change.field())
            .is_some_and(|it| it.has_conflict && it.last.change != *change)
    }

    /// Returns the error to refuse a change with, if it would exceed a limit.
    pub fn check_limits(&self, change: &UserChange) -> Option<ErrorCode> {
        self.check_capacity(change, Limits { attributes: ATTRIBUTES_MAX, fields: FIELDS_MAX })
    }

    /// The same for a client. It must leave room for the backend: even its deletions would keep out a revocation.
    pub fn check_client_limits(&self, change: &UserChange) -> Option<ErrorCode> {
        self.check_capacity(
            change,
            Limits { attributes: CLIENT_ATTRIBUTES_MAX, fields: FIELDS_MAX / 2 },
        )
    }

    fn check_capacity(&self, change: &UserChange, limits: Limits) -> Option<ErrorCode> {
        let known = self.last(&change.field());
        if known.is_some_and(|known| change.is_tombstone() || !known.change.is_tombstone()) {
            return None;
        }
        let is_position = |change: &UserChange| PositionField::of(change).is_some();
        let positions = self.changes().filter(|last| is_position(&last.change)).count();
        if is_position(change) {
            return (known.is_none() && positions >= FIELDS_MAX)
                .then_some(ErrorCode::LimitExceeded);
        }
        let max = match change {
            UserChange::Subscribe(_) => USER_SUBSCRIPTIONS_MAX,
            _ if revokes_by_id(change) => REVOCATIONS_MAX,
            // Revoking all tokens is the remedy at that limit.
            _ if change.is_revocation() => usize::MAX,
            UserChange::Set { .. } => limits.attributes,
            _ => usize::MAX,
        };
        let same_kind = self.changes().filter(|other| shares_limit(&other.change, change));
        if same_kind.count() >= max {
            return Some(ErrorCode::LimitExceeded);
        }
        // This error is temporary, because tombstones are purged automatically.
        let fields = self.fields.len() - positions - self.connection_field_count();
        let full = known.is_none() && fields >= limits.fields;
        full.then_some(ErrorCode::TooManyRequests)
    }

    fn committed_changes(&self) -> impl Iterator<Item = &UserChange> {
        self.fields.iter().filter_map(|state| Some(&state.committed()?.change))
    }

    /// The channels that the user's connections are subscribed to, in order.
    pub fn subscriptions(&self) -> Vec<Channel> {
        let channels = self.committed_changes().filter_map(|change| match change {
            UserChange::Subscribe(channel) => Some(channel.clone()),
            _ => None,
        });
        channels.collect()
    }

    /// The deletions of subscriptions and of attributes that aren't reserved.
    pub fn deletions(&self) -> Vec<UserChange> {
        let is_deletion = |change: &&UserChange| match change {
            UserChange::Delete { key } => !is_reserved(key),
            other => matches!(other, UserChange::Unsubscribe(_)),
        };
        self.committed_changes().filter(is_deletion).cloned().collect()
    }

    /// The attributes in key order, or only the one with this key.
    pub fn attributes(&self, key: Option<&str>) -> Vec<Attribute> {
        let attributes = self.committed_changes().filter_map(|change| match change {
            UserChange::Set { key, value } if !is_reserved(key) => {
                Some(Attribute { key: key.clone(), value: value.clone() })
            }
            _ => None,
        });
        attributes.filter(|it| key.is_none_or(|key| *it.key == *key)).collect()
    }

    /// The user's open connections, as far as they were recorded.
    pub fn connections(&self) -> impl Iterator<Item = ClientId> {
        self.changes().filter_map(|last| match last.change {
            UserChange::Connected(client) => Some(client),
            _ => None,
        })
    }

    /// The number of recorded connections, including closed ones.
    pub fn connection_field_count(&self) -> usize {
        let fields = self.fields.iter();
        fields.filter(|state| state.last.change.is_connection_change()).count()
    }

    /// The part of the record that is sent to the user's connections.
    pub fn state(&self, parts: StateParts) -> UserState {
        let channels = self.subscriptions();
        let revoked = self
            .committed_changes()
            .filter_map(|change| Some(TokenRevocation::from_change(change)?.0));
        let starts = channels.iter().filter(|_| parts.starts).filter_map(|channel| {
            Some((channel.clone(), self.position(PositionField::start_of(channel))?))
        });
        let (revoked, starts) = (revoked.collect(), starts.collect());
        let attributes = parts.attributes.then(|| self.attributes(None));
        RecordState { channels, revoked, starts, attributes, loss_age_ms: None }.into()
    }

    /// Whether the user is connected.
    pub fn status(&self, now: Millis) -> Status {
        let Some(state) = self.field_state(&RecordField::Status) else { return Status::Unknown };
        match state.committed().map(|stamped| &stamped.change) {
            Some(UserChange::Online) => Status::Online,
            Some(UserChange::Offline { ago_ms }) => {
                Status::Offline(ago_ms.saturating_add(now.since(state.updated_at)))
            }
            _ => Status::Unknown,
        }
    }

    /// The minimum time for which the record is retained, in milliseconds.
    pub fn ttl_ms(&self) -> u64 {
        self.ttl_ms
    }

    /// The highest epoch in which any field was changed.
    pub fn epoch(&self) -> Option<Epoch> {
        self.changes().map(|stamped| stamped.stamp.epoch).max()
    }

    /// Whether the record has no fields, not even tombstones.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Adds the changes to a fingerprint.
    pub fn hash_into(&self, hash: &mut Xxh3) {
        for StampedChange { stamp, change } in self.changes() {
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
fn shares_limit(one: &UserChange, other: &UserChange) -> bool {
    let is_revocation =
        |change: &UserChange| matches!(change, UserChange::Set { key, .. } if is_reserved(key));
    std::mem::discriminant(one) == std::mem::discriminant(other)
        && is_revocation(one) == is_revocation(other)
        && PositionField::of(one).is_none()
        && revokes_by_id(one) == revokes_by_id(other)
}

/// Whether a change revokes a single token.
fn revokes_by_id(change: &UserChange) -> bool {
    matches!(TokenRevocation::from_change(change), Some((TokenRevocation::Token(_), _)))
}

// Snapshots.
impl UserRecord {
    /// Returns a full snapshot of the record, in chunks.
    pub fn snapshot_chunks(&self, user: &Channel, now: Millis) -> Vec<UserSnapshot> {
        let to_snapshot = |state: &FieldState| FieldSnapshot {
            stamped: state.last.clone(),
            committed: matches!(state.visible, Visible::Last),
            age_ms: now.since(state.updated_at),
        };
        let fields: Vec<FieldSnapshot> = self.fields.iter().map(to_snapshot).collect();
        let chunks = fields.chunks(FIELDS_PER_CHUNK);
        let (user, ttl_ms) = (user.clone(), self.ttl_ms);
        chunks
            .map(|fields| UserSnapshot { user: user.clone(), ttl_ms, fields: fields.to_vec() })
            .collect()
    }

    /// Merges a snapshot into this record. The two predicates report whether the local and the remote replica have ever
    /// applied a change.
    pub fn merge(
        &mut self,
        snapshot: UserSnapshot,
        applied_locally: impl Fn(&StampedChange) -> bool,
        applied_remotely: impl Fn(&StampedChange) -> bool,
        now: Millis,
    ) {
        for FieldSnapshot { stamped, committed, age_ms } in snapshot.fields {
            let field = stamped.change.field();
            let expired = stamped.change.is_tombstone() && age_ms >= 2 * snapshot.ttl_ms;
            // No node can still come back with the field that this tombstone deleted, so the tombstone isn't needed.
            // But if this node had its change range without the tombstone, it would make other nodes purge it, too.
            if expired && self.field_state(&field).is_none() && !applied_remotely(&stamped) {
                continue;
            }

            let conflicts =
                self.field_state(&field).is_some_and(|state| match state.last.cmp(&stamped) {
                    Ordering::Less => {
                        state.committed() < Some(&state.last) && !applied_remotely(&state.last)
                    }
                    Ordering::Equal => false,
                    Ordering::Greater => !committed && !applied_locally(&stamped),
                });

            self.apply(stamped.clone(), snapshot.ttl_ms, now - age_ms);
            if let Ok(index) = self.find(&field) {
                self.fields[index].has_conflict |= conflicts;
            }
            if committed {
                self.commit(&stamped);
            }
        }
    }
}

/// The fingerprint that requesters and owners use to compare a user's state, or 0 if the state is empty.
pub fn user_digest(state: &UserState) -> u64 {
    if let UserState::Status(status) = state {
        // The time since the user went offline is excluded, because it changes constantly.
        return u64::from(status.is_online());
    }
    let (channels, revoked) = (state.channels().unwrap_or_default(), state.revoked());
    let attributes = state.attributes().unwrap_or_default();
    let mut hash = Xxh3::new();
    if let UserState::Partial(partial) = state {
        // An owner compares only complete states, so a requester with this one keeps asking until the record is known.
        hash.update(&[4]);
        partial.deletions.hash(&mut hash);
    } else if channels.is_empty() && revoked.is_empty() && attributes.is_empty() {
        return 0;
    }

    for channel in channels {
        hash.update(channel.as_str().as_bytes());
        hash.update(&[0]);
    }
    for revoked in revoked {
        match revoked {
            TokenRevocation::Token(id) => hash.update(id.as_bytes()),
            TokenRevocation::IssuedBefore(time) => hash.update(&time.to_le_bytes()),
        }
        hash.update(&[1]);
    }
    for Attribute { key, value } in attributes {
        for part in [key.as_bytes(), &[2], value, &[3]] {
            hash.update(part);
        }
    }
    hash.digest()
}

/// Combines the fingerprints of user states, sorted by channel, with the fingerprint of the streams' last positions.
pub fn combine_user_digests<'a>(
    streams_digest: u64,
    users: impl Iterator<Item = (&'a Channel, u64)>,
) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(&streams_digest.to_le_bytes());
    for (channel, digest) in users.filter(|(_, digest)| *digest != 0) {
        hash.update(channel.as_str().as_bytes());
        hash.update(&digest.to_le_bytes());
    }
    hash.digest()
}

#[cfg(test)]
mod tests;
