//! The effects of time on a user's record: revocations end, and fields that nobody needs any more are deleted
//! and forgotten.
use super::{FieldState, UserRecord};
use crate::protocol::time::Millis;
use crate::protocol::user::{Revoked, Stamp, Stamped, UserChange, is_reserved};

impl UserRecord {
    /// Notes that this node owns the record, or is to hold it.
    pub fn touch(&mut self, now: Millis) {
        self.touched = now;
    }

    /// Whether this node was neither owner nor follower for so long that others may soon forget deletions.
    pub fn is_stale(&self, now: Millis) -> bool {
        now.since(self.touched) >= self.ttl_ms
    }

    /// Forgets what other nodes may have deleted without a trace while this one was away for so long. Revocations stay:
    /// only time ends them. So do changes whose deletion would have left a trace (`is_traced`).
    pub fn forget_after(&mut self, away_ms: u64, is_traced: impl Fn(&Stamped) -> bool) {
        if self.ttl_ms <= away_ms {
            self.retain(|last| Revoked::of(&last.change).is_some() || is_traced(last));
        }
    }

    /// The stamp up to which tombstones can be forgotten: they were kept for twice the time that a node with
    /// something older may take to come back.
    pub fn idle(&self, now: Millis) -> Option<Stamp> {
        let tombstones = self.fields.iter().filter(|kept| kept.last.change.is_tombstone());
        let old = |kept: &&FieldState| now.since(kept.since) >= 2 * self.ttl_ms;
        let young = tombstones.clone().filter(|kept| !old(kept));
        let bound = young.map(|kept| kept.last.stamp).min();
        let idle = tombstones.filter(old).map(|kept| kept.last.stamp);
        // An uncommitted change and all after it stay: somebody waits.
        let uncommitted = self.uncommitted().map(|stamped| stamped.stamp).min();
        idle.filter(|stamp| bound.is_none_or(|bound| *stamp < bound))
            .filter(|stamp| uncommitted.is_none_or(|bound| *stamp < bound))
            .max()
    }

    /// Forgets tombstones up to a stamp.
    pub fn forget(&mut self, upto: Stamp) {
        self.retain(|last| !last.change.is_tombstone() || last.stamp > upto);
    }

    /// Keeps only the fields whose last change `stays`.
    pub fn retain(&mut self, stays: impl Fn(&Stamped) -> bool) {
        self.fields.retain(|kept| stays(&kept.last));
    }

    /// The changes that end revocations whose time is over: by then the tokens have ended, too.
    pub fn lapsed(&self, now: Millis) -> Vec<UserChange> {
        let over = self.fields.iter().filter(|kept| {
            let revoked = Revoked::of(&kept.last.change);
            revoked.is_some_and(|(_, ttl_ms)| now.since(kept.since) >= ttl_ms)
        });
        let delete = |kept: &FieldState| match &kept.last.change {
            UserChange::Set { key, .. } => Some(UserChange::Delete { key: key.clone() }),
            _ => None,
        };
        over.filter_map(delete).collect()
    }

    /// The changes that delete a user's subscriptions and attributes, once there was no connection and no
    /// change for `ttl_ms`. Before that, there are none. Revocations stay until their own end.
    pub fn end(&self, ttl_ms: u64, now: Millis) -> Vec<UserChange> {
        let quiet_ms = self.fields.iter().map(|kept| match &kept.last.change {
            UserChange::Online => 0,
            UserChange::Offline { ago_ms } => now.since(kept.since).saturating_add(*ago_ms),
            UserChange::Set { key, .. } if is_reserved(key) => u64::MAX,
            change if change.is_tombstone() => u64::MAX,
            _ => now.since(kept.since),
        });
        if quiet_ms.min().is_none_or(|quiet_ms| quiet_ms < ttl_ms) {
            return Vec::new();
        }
        let changes = self.changes().filter_map(|last| match &last.change {
            UserChange::Subscribe(channel) => Some(UserChange::Unsubscribe(channel.clone())),
            UserChange::Set { key, .. } if !is_reserved(key) => {
                Some(UserChange::Delete { key: key.clone() })
            }
            // Left over from the time when the operator's backend was told of connections.
            UserChange::Connected(client) => Some(UserChange::Disconnected(*client)),
            _ => None,
        });
        changes.collect()
    }
}
