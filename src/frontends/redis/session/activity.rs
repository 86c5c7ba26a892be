//! The state of each session as `CLIENT LIST` shows it to other connections. A session reports it once per batch of
//! commands, so a pipeline doesn't pay for each command.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use super::RedisSession;
use super::transaction::QueuedSize;
use crate::pubsub::PubSubType;
use crate::resp::RespVersion;
use orbweb_runtime::tasks::lock;

/// A snapshot of a session.
#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    /// `None` before the first command.
    pub(super) last_command: Option<(&'static str, Instant)>,
    pub(super) database: u8,
    pub(super) version: RespVersion,
    pub(super) channels: usize,
    pub(super) patterns: usize,
    pub(super) shard_channels: usize,
    /// `None` outside `MULTI`.
    pub(super) queued: Option<QueuedSize>,
    pub(super) is_blocked: bool,
    pub(super) is_read_only: bool,
}

/// The snapshots of a node's sessions, by connection id. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activities(Arc<Mutex<BTreeMap<u64, Arc<Mutex<Activity>>>>>);

/// A session's item in [`Activities`]. Dropping it removes the item.
#[derive(Debug)]
pub(super) struct ActivityEntry {
    all: Activities,
    id: u64,
    snapshot: Arc<Mutex<Activity>>,
}

impl Activities {
    pub(super) fn register(&self, id: u64) -> ActivityEntry {
        let snapshot = lock(&self.0).entry(id).or_default().clone();
        ActivityEntry { all: self.clone(), id, snapshot }
    }

    /// A connection that has no session yet gets the state of a new one.
    pub(super) fn get(&self, id: u64) -> Activity {
        lock(&self.0).get(&id).map(|snapshot| lock(snapshot).clone()).unwrap_or_default()
    }
}

impl Drop for ActivityEntry {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.id);
    }
}

impl RedisSession {
    /// Updates the snapshot that other connections see.
    pub(crate) fn report_activity(&self, is_blocked: bool) {
        *lock(&self.activity.snapshot) = Activity {
            last_command: self.last_command.map(|name| (name, Instant::now())),
            database: self.database,
            version: self.version,
            channels: self.subscriptions.count(PubSubType::Channels),
            patterns: self.subscriptions.count(PubSubType::Patterns),
            shard_channels: self.subscriptions.count(PubSubType::Sharded),
            queued: self.transaction.queued_size(),
            is_blocked,
            is_read_only: self.is_read_only,
        };
    }
}

impl Activity {
    pub(super) fn is_subscriber(&self) -> bool {
        self.channels + self.patterns + self.shard_channels > 0
    }

    /// Redis' letters for the state of a client.
    pub(super) fn flags(&self) -> String {
        let flags = [
            ('P', self.is_subscriber()),
            ('x', self.queued.is_some()),
            ('b', self.is_blocked),
            ('r', self.is_read_only),
        ];
        let set: String = flags.iter().filter(|(_, is_set)| *is_set).map(|(it, _)| it).collect();
        if set.is_empty() { "N".into() } else { set }
    }
}
