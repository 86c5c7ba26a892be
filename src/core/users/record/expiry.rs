//! Expiry in a user record: revocations expire, unused fields are deleted, and old tombstones are purged.
use super::{FieldState, UserRecord, revokes_by_id};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::time::{Millis, OPEN_ENDED_REVOCATION_TTL_MS};
use orbweb_protocol::user::{
    PositionField, Stamp, StampedChange, TokenRevocation, UserChange, is_reserved,
};

/// An open-ended revocation never gives way to another one before this age: 30 days.
const DISPLACEABLE_AFTER_MS: u64 = 30 * 24 * 3_600_000;

impl UserRecord {
    /// Records that this node is the owner or a designated replica of the record.
    pub fn touch(&mut self, now: Millis) {
        self.touched_at = now;
    }

    /// Whether this node has been neither owner nor follower for so long that other nodes may soon purge tombstones.
    pub fn is_stale(&self, now: Millis) -> bool {
        now.since(self.touched_at) >= self.ttl_ms
    }

    /// Discards the fields that other nodes may have deleted without a trace while this node was offline. Revocations
    /// stay, because only expiry removes them. So do changes whose deletion would be detectable (`is_tracked`).
    pub fn discard_after_absence(
        &mut self,
        absent_ms: u64,
        is_tracked: impl Fn(&StampedChange) -> bool,
    ) {
        if self.ttl_ms <= absent_ms {
            self.retain(|last| {
                TokenRevocation::from_change(&last.change).is_some() || is_tracked(last)
            });
        }
    }

    /// The stamp up to which tombstones can be purged: they were kept for twice the time that a node with older data
    /// may take to come back.
    pub fn purgeable_up_to(&self, now: Millis) -> Option<Stamp> {
        let tombstones = self.fields.iter().filter(|state| state.last.change.is_tombstone());
        let is_old = |state: &&FieldState| now.since(state.updated_at) >= 2 * self.ttl_ms;
        let recent = tombstones.clone().filter(|state| !is_old(state));
        let bound = recent.map(|state| state.last.stamp).min();
        let purgeable = tombstones.filter(is_old).map(|state| state.last.stamp);
        // An uncommitted change and all later ones stay, because their senders are waiting.
        let uncommitted = self.uncommitted().map(|stamped| stamped.stamp).min();
        purgeable
            .filter(|stamp| bound.is_none_or(|bound| *stamp < bound))
            .filter(|stamp| uncommitted.is_none_or(|bound| *stamp < bound))
            .max()
    }

    /// The next time at which a field reaches one of its TTLs. `session_ttl_ms` is the TTL without a connection.
    pub fn next_expiry(&self, session_ttl_ms: u64, now: Millis) -> Millis {
        let deadlines = self.fields.iter().flat_map(|state| {
            let ttls_ms = match &state.last.change {
                UserChange::Online => [None, None],
                UserChange::Offline { ago_ms } => {
                    [Some(session_ttl_ms.saturating_sub(*ago_ms)), Some(2 * self.ttl_ms)]
                }
                // The start of the subscription may expire.
                UserChange::Unsubscribe(_) => [Some(self.ttl_ms), Some(2 * self.ttl_ms)],
                change if change.is_tombstone() => [Some(2 * self.ttl_ms), None],
                change => {
                    let revocation = TokenRevocation::from_change(change).map(|(_, ttl_ms)| ttl_ms);
                    let position = PositionField::of(change).map(|_| self.ttl_ms);
                    [Some(session_ttl_ms), revocation.or(position)]
                }
            };
            ttls_ms.into_iter().flatten().map(|ms| state.updated_at + ms)
        });
        deadlines.filter(|at| *at > now).fold(Millis::NEVER, Millis::min)
    }

    /// Purges tombstones up to a stamp.
    pub fn purge_tombstones(&mut self, up_to: Stamp) {
        self.retain(|last| !last.change.is_tombstone() || last.stamp > up_to);
    }

    /// Keeps only the fields whose last change satisfies the predicate.
    pub fn retain(&mut self, keep: impl Fn(&StampedChange) -> bool) {
        self.fields.retain(|state| keep(&state.last));
    }

    /// When the last of the record's revocations expires.
    pub fn revocations_expire_at(&self) -> Option<Millis> {
        let expiries = self.fields.iter().filter_map(|state| {
            let (_, ttl_ms) = TokenRevocation::from_change(&state.last.change)?;
            Some(state.updated_at + ttl_ms)
        });
        expiries.max()
    }

    /// The changes that delete expired revocations. The revoked tokens have expired by then, too.
    pub fn expired_revocations(&self, now: Millis) -> Vec<UserChange> {
        let expired = self.fields.iter().filter(|state| {
            let revoked = TokenRevocation::from_change(&state.last.change);
            revoked.is_some_and(|(_, ttl_ms)| now.since(state.updated_at) >= ttl_ms)
        });
        expired.filter_map(FieldState::deletion).collect()
    }

    /// The deletion that makes room for one more revoked token, if the record has none. It concerns the oldest
    /// open-ended revocation: these would otherwise fill the record for good, and no later logout could revoke its token.
    pub fn displaced_revocation(&self, change: &UserChange, now: Millis) -> Option<UserChange> {
        if !revokes_by_id(change) || self.check_limits(change) != Some(ErrorCode::LimitExceeded) {
            return None;
        }

        let displaceable = self.fields.iter().filter(|state| {
            let revoked = TokenRevocation::from_change(&state.last.change);
            matches!(revoked, Some((TokenRevocation::Token(_), OPEN_ENDED_REVOCATION_TTL_MS)))
                && now.since(state.updated_at) >= DISPLACEABLE_AFTER_MS
        });
        displaceable.min_by_key(|state| state.last.stamp)?.deletion()
    }

    /// The changes that delete a user's subscriptions and attributes after `ttl_ms` without a connection or a change.
    /// The list is empty before that. Revocations stay until their own expiry.
    pub fn expiry_changes(&self, ttl_ms: u64, now: Millis) -> Vec<UserChange> {
        let idle_ms = self.fields.iter().map(|state| match &state.last.change {
            UserChange::Online => 0,
            UserChange::Offline { ago_ms } => now.since(state.updated_at).saturating_add(*ago_ms),
            UserChange::Set { key, .. } if is_reserved(key) => u64::MAX,
            change if change.is_tombstone() => u64::MAX,
            _ => now.since(state.updated_at),
        });
        if idle_ms.min().is_none_or(|idle_ms| idle_ms < ttl_ms) {
            return Vec::new();
        }
        let changes = self.changes().filter_map(|last| match &last.change {
            UserChange::Subscribe(channel) => Some(UserChange::Unsubscribe(channel.clone())),
            UserChange::Set { key, .. } if !is_reserved(key) => {
                Some(UserChange::Delete { key: key.clone() })
            }
            // Left over from a time when connection events were enabled for the backend.
            UserChange::Connected(client) => Some(UserChange::Disconnected(*client)),
            _ => None,
        });
        changes.collect()
    }
}

impl FieldState {
    /// The change that deletes the field, if it has a key and a value.
    fn deletion(&self) -> Option<UserChange> {
        match &self.last.change {
            UserChange::Set { key, .. } => Some(UserChange::Delete { key: key.clone() }),
            _ => None,
        }
    }
}
