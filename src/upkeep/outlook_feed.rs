//! Passes what membership sees to the cores and the links, and tells the log when the node serves in another
//! way than before.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use super::enough::Stable;
use super::missing_values::MissingValuesLog;
use super::shortage::{Notice, Shortage};
use crate::delivery::event::{CoreStatus, Event};
use crate::engine::LinkNews;
use crate::mailbox::CoreSender;
use crate::membership::{Lookout, Snapshot};
use crate::memory::Headroom;
use crate::ownership::outlook::Outlook;
use crate::ownership::serving::Serving;
use crate::peers::Peers;
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::time::Millis;
use crate::store::Outage;

/// The part of the program that events of this file name in the log. `log.level` selects them by it.
const LOG: &str = "orbweb::node::copies";
/// How often the task checks whether this node may serve. That also depends on time.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// See the module.
pub struct OutlookTask {
    lookout: Lookout,
    stable: Arc<Stable>,
    core: CoreSender,
    peers: Peers,
    outlook: Arc<ArcSwap<Outlook>>,
    status: Arc<ArcSwap<CoreStatus>>,
    news: mpsc::Sender<LinkNews>,
    clock: fn() -> Millis,
    /// Nodes whose links were closed because their process is gone.
    dead: Vec<NodeId>,
    /// Members with little room, as the cores were last told.
    rooms: BTreeMap<Incarnation, Headroom>,
    shortage: Shortage,
    /// Whether the cluster goes by fewer copies than this node is set to, as the log was last told.
    held_back: bool,
}

impl OutlookTask {
    /// Turns snapshots into outlooks by `lookout`, which also knows the `stable` membership, and passes them to the
    /// cores. Tells the links which nodes to reach. `outlook` keeps the last outlook for the API, and `status` has the
    /// cores' status. `news` takes the reason why this node must end.
    pub fn new(
        (lookout, stable): (Lookout, Arc<Stable>),
        core: CoreSender,
        peers: Peers,
        (outlook, status): (Arc<ArcSwap<Outlook>>, Arc<ArcSwap<CoreStatus>>),
        news: mpsc::Sender<LinkNews>,
        clock: fn() -> Millis,
    ) -> Self {
        let (dead, rooms, shortage) = (Vec::new(), BTreeMap::new(), Shortage::default());
        let held_back = false;
        Self {
            lookout,
            stable,
            core,
            peers,
            outlook,
            status,
            news,
            clock,
            dead,
            rooms,
            shortage,
            held_back,
        }
    }

    /// Runs until membership or the cores end. It keeps `outage` up to date for the store.
    pub async fn run(mut self, mut snapshots: watch::Receiver<Arc<Snapshot>>, outage: Arc<Outage>) {
        let mut missing_values = MissingValuesLog::default();
        let mut again = interval(LOOK_EVERY);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        snapshots.mark_changed(); // the first one names the seeds
        loop {
            tokio::select! {
                changed = snapshots.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let snapshot = snapshots.borrow_and_update().clone();
                    self.link(&snapshot).await;
                }
                _ = again.tick() => {}
            }
            let snapshot = snapshots.borrow().clone();
            let status = self.status.load();
            let repaired = status.slots_claiming == 0 && status.copies.unrepaired == 0;
            let now = (self.clock)();
            if let Some(names) = self.stable.recalled() {
                self.lookout.remember(names);
            }
            if let Some(outlook) = self.lookout.observe(&snapshot, repaired, now) {
                self.tell_copies(&snapshot);
                self.outlook.store(outlook.clone());
                if self.core.push(Event::Outlook(outlook)).await.is_err() {
                    return;
                }
            }
            self.stable.note(self.lookout.stable());
            let rooms = snapshot.rooms();
            if rooms != self.rooms {
                self.rooms.clone_from(&rooms);
                if self.core.push(Event::Rooms(rooms)).await.is_err() {
                    return;
                }
            }
            let outlook = self.outlook.load();
            outage.observe(snapshot.me.incarnation, &outlook, now);
            let notices = self.shortage.observe(outlook.serving, status.copies, now);
            notices.into_iter().for_each(Notice::log);
            missing_values.observe(&status.missing_values, now);
        }
    }

    /// Tells the log when other nodes begin or end to keep the number of copies below this node's own.
    fn tell_copies(&mut self, snapshot: &Snapshot) {
        let copies = snapshot.copies();
        let set = snapshot.me().map_or(copies, |me| me.facts.copies);
        let held_back = copies < set;
        if std::mem::replace(&mut self.held_back, held_back) == held_back {
            return;
        }
        if held_back {
            let least = snapshot.members.iter().filter(|member| member.facts.copies == copies);
            let by: Vec<&str> = least.map(|member| member.id.name.as_str()).collect();
            tracing::warn!(target: LOG, copies, set, ?by, "copies.held_back");
        } else {
            tracing::info!(target: LOG, copies, "copies.as_set");
        }
    }

    async fn link(&mut self, snapshot: &Snapshot) {
        if let Some(newer) = &snapshot.replaced_by {
            let reason = format!("{} at {} took over this node's name", newer.id, newer.address);
            let _ended = self.news.send(LinkNews::Refused(reason)).await;
        }
        // Close the links of a dead node only once: a link that it makes afterwards shows that it lives.
        let newly_dead = snapshot.dead.iter().filter(|node| !self.dead.contains(node));
        newly_dead.for_each(|node| self.peers.bury(node));
        self.dead.clone_from(&snapshot.dead);
        self.peers.set_targets(snapshot.targets.clone());
        self.peers.set_relays(snapshot.relays.clone());
    }
}

/// Tells the log how a node without a mesh serves. That never changes.
pub fn log_serving(serving: Serving) {
    Notice::Serves(serving).log();
}
