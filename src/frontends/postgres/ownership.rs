//! Decides whether this cluster owns the table. The first cluster that reads a table owns it, until an operator moves
//! it. Names and secrets identify no cluster, because operators copy them, so the owner is recorded by a random id.
//!
//! A cluster without disks loses its id when all its nodes stop. So its ownership expires, and passes to a cluster of
//! the same name that has never seen it run.
use std::collections::BTreeSet;

use super::owner_record::OwnerRecord;
use orbweb_protocol::identity::ClusterId;

#[cfg(test)]
mod tests;

/// How long a cluster without disks owns the table after a renewal, in seconds. It outlasts a failover of the reader.
const TTL_SECONDS: i64 = 15;
/// Such a cluster renews its ownership at this interval, in seconds.
const RENEWAL_SECONDS: i64 = 2;

/// The identity of this node's cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterIdentity {
    /// Its random id. It changes when nodes that have started apart find each other.
    pub id: ClusterId,
    /// The id that this node had as a standalone node, before it became part of the cluster.
    pub former_id: Option<ClusterId>,
    /// The setting `cluster`.
    pub name: String,
    /// Whether the id survives a restart of all nodes.
    pub is_durable: bool,
}

/// What a node does about the owner record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// This cluster owns the table, and the record is up to date.
    Keep,
    /// This cluster owns the table once it has written this record.
    Write(OwnerRecord),
    /// Another cluster owns the table.
    Yield,
}

/// What this process has learned about the owners of the table.
#[derive(Debug, Default)]
pub struct Ownership {
    /// The current id of this cluster, and its former ones.
    own_ids: BTreeSet<ClusterId>,
    /// The record of another cluster, as it was first seen.
    foreign: Option<OwnerRecord>,
    /// Whether another cluster has owned the table while this one ran, which is therefore not its restart.
    has_rival: bool,
}

impl Ownership {
    /// Records the current identity of this cluster.
    pub fn observe(&mut self, cluster: &ClusterIdentity) {
        self.own_ids.extend([Some(cluster.id), cluster.former_id].into_iter().flatten());
    }

    /// Whether the record may name this cluster by a former id, which the reader may not know.
    pub fn has_former_ids(&self) -> bool {
        self.own_ids.len() > 1
    }

    /// Whether the record names this cluster.
    pub fn is_own(&self, record: &OwnerRecord) -> bool {
        self.own_ids.contains(&record.id)
    }

    /// `now` is the database's time in Unix seconds.
    pub fn decide(
        &mut self,
        cluster: &ClusterIdentity,
        record: Option<&OwnerRecord>,
        now: i64,
    ) -> Decision {
        let expires_at = (!cluster.is_durable).then_some(now + TTL_SECONDS);
        let wanted = OwnerRecord { id: cluster.id, expires_at, name: cluster.name.clone() };
        let Some(record) = record else { return Decision::Write(wanted) };

        if self.is_own(record) {
            (self.foreign, self.has_rival) = (None, false);
            let is_fresh = match (record.expires_at, expires_at) {
                (Some(stored), Some(renewed)) => (renewed - stored).abs() < RENEWAL_SECONDS,
                (stored, renewed) => stored == renewed,
            };
            let is_current = is_fresh && record.id == wanted.id && record.name == wanted.name;
            return if is_current { Decision::Keep } else { Decision::Write(wanted) };
        }

        self.has_rival |= self.foreign.get_or_insert_with(|| record.clone()) != record;
        let has_expired = record.expires_at.is_some_and(|at| at <= now);
        if has_expired && record.name == cluster.name && !self.has_rival {
            Decision::Write(wanted)
        } else {
            Decision::Yield
        }
    }
}
