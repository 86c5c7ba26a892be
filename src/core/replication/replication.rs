//! The state of the protocol on one node. `procedures` has its methods.
use crate::claims::Claims;
use crate::disk::AfterSync;
use crate::former_members::FormerMembers;
use crate::handovers::Handovers;
use crate::learner::{Learner, LearnerNotices};
use crate::lease::Grants;
use crate::orphans::MergedOrphans;
use crate::pulls::{Pulls, ServedPulls};
use crate::registrations::{ReconcilePacer, Registrations};
use crate::replicated::Replicated;
use crate::schedule::ClaimSchedule;
use crate::slots::Slots;
use crate::snapshots::PendingSnapshots;
use crate::voter::Voter;
use orbweb_primitives::frames::SlotDigest;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The replication protocol of one node. Its other half is the [`Node`](crate::Node) in each
/// [`Context`](crate::Context), which slots can borrow while they are borrowed from here.
#[derive(Debug)]
pub struct Replication<A: Replicated> {
    /// The application reads and modifies the slots, but only the protocol changes a promise or a role.
    pub slots: Slots<A>,
    pub(crate) schedule: ClaimSchedule,
    pub(crate) claims: Claims,
    pub(crate) pulls: Pulls<A>,
    pub(crate) served_pulls: ServedPulls<A>,
    pub(crate) snapshots: PendingSnapshots,
    pub(crate) grants: Grants,
    pub(crate) registrations: Registrations,
    pub(crate) reconcile_pacer: ReconcilePacer,
    pub(crate) orphans: MergedOrphans,
    /// The replicated orphans, with their nodes, whose acknowledgements wait for this node's disk.
    pub(crate) unsynced_orphans: AfterSync<(Incarnation, SlotDigest)>,
    pub(crate) handovers: Handovers,
    pub(crate) voter: Voter,
    pub(crate) former_members: FormerMembers,
    pub(crate) learner: Learner,
    pub(crate) learner_notices: LearnerNotices,
    /// Whether this node was asked to leave.
    pub(crate) is_leaving: bool,
    /// When it last announced its slots to their preferred owners.
    pub(crate) announced_at: Millis,
    /// When it last sent the commit indexes that no change has carried.
    pub(crate) commits_sent_at: Millis,
    /// When it last repeated the revocations of its snapshots.
    pub(crate) revoked_at: Millis,
    /// When it last handled an event, to detect stalls.
    pub(crate) last_event_at: Option<Millis>,
}

impl<A: Replicated> Replication<A> {
    /// Creates the state of a node that has just started, in a cluster with this many slots. `seed` seeds its jitter.
    pub fn new(slots: u16, seed: u64) -> Self {
        Self {
            slots: Slots::new(slots),
            schedule: ClaimSchedule::new(seed),
            claims: Claims::default(),
            pulls: Pulls::new(),
            served_pulls: ServedPulls::new(),
            snapshots: PendingSnapshots::default(),
            grants: Grants::default(),
            registrations: Registrations::default(),
            reconcile_pacer: ReconcilePacer::default(),
            orphans: MergedOrphans::default(),
            unsynced_orphans: AfterSync::default(),
            handovers: Handovers::default(),
            voter: Voter::default(),
            former_members: FormerMembers::default(),
            learner: Learner::default(),
            learner_notices: LearnerNotices::default(),
            is_leaving: false,
            announced_at: Millis(0),
            commits_sent_at: Millis(0),
            revoked_at: Millis(0),
            last_event_at: None,
        }
    }
}
