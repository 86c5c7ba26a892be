//! Mutation testing: protocol rules that a test build can disable. A simulation or a test must then fail. Only builds
//! with `--cfg mutants` can disable a rule; in all others [`is_disabled`] is `false` at compile time. In such a build,
//! the environment variable `ORBWEB_WITHOUT` names the disabled rule.
//!
//! To add a rule, list it in `mutant.rs` of the crate that enforces it, and call that module's `is_disabled` there.
//! `.ci/sim mutants` then expects the simulations to fail without it. The tables in that script list the rules that need
//! a directed test or whole nodes.
use std::sync::OnceLock;

/// Declares a crate's `Rule`, their `NAMES`, and `is_disabled`.
#[macro_export]
macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal,)+) => {
        /// A protocol rule that can be disabled.
        #[derive(Clone, Copy)]
        pub enum Rule {
            $($(#[$doc])* $rule),+
        }

        /// The names by which the simulations know these rules, in the order of [`Rule`].
        pub const NAMES: &[&str] = &[$($name),+];

        /// Whether this process runs without the rule.
        #[inline]
        pub fn is_disabled(rule: Rule) -> bool {
            cfg!(mutants) && $crate::mutant::disabled_rule() == Some(NAMES[rule as usize])
        }
    };
}

rules! {
    /// The Redis databases that aren't sharded lie in one slot each.
    WholeDatabases = "whole-databases",
    /// A backup fails if keys may have moved between slots while it was taken.
    BackupNoticesConversion = "backup-notices-conversion",
    /// A merge by key gives a value table a version that only copies of the result have.
    MergesAreVersioned = "merges-are-versioned",
    /// A history remembers more epochs than its fingerprint covers.
    ArchiveEpochs = "archive-epochs",
    /// A history doesn't count as having the changes of an epoch that it has forgotten.
    ForgottenIsUnknown = "forgotten-is-unknown",
    /// A member isn't resurrected if a table doesn't have it although the table's history includes the member's change.
    HistoryImpliesRemovals = "history-implies-removals",
    /// A node links with another cluster only at an address in its `join`.
    ClusterIdentity = "cluster-identity",
    /// An address in `join` that has belonged to a member asks for no merge.
    MemberAddressMergesNothing = "member-address-merges-nothing",
    /// A new node doesn't join a cluster at a seed that another cluster reports as its own.
    JoinUndisputedSeeds = "join-undisputed-seeds",
    /// A new node waits for its other seeds if one says that another cluster has had its address.
    WaitAtReusedSeed = "wait-at-reused-seed",
    /// Two nodes that remember each other as members link, even if their disks have different identities.
    MutualMembersLink = "mutual-members-link",
    /// A node merges no two clusters that have both had a member at one of its seeds.
    SharedSeedMergesNothing = "shared-seed-merges-nothing",
    /// A node with a copy of a running node's disk is refused.
    DiskIdentity = "disk-identity",
    /// A reliable channel between two nodes delivers a message only once, however often it arrives.
    ChannelDeliversOnce = "channel-delivers-once",
    /// A reliable channel delivers a message only after all earlier ones have arrived.
    ChannelDeliversInOrder = "channel-delivers-in-order",
}

static DISABLED: OnceLock<Option<String>> = OnceLock::new();

/// The name of the rule that this process runs without.
#[inline]
pub fn disabled_rule() -> Option<&'static str> {
    DISABLED.get_or_init(|| std::env::var("ORBWEB_WITHOUT").ok()).as_deref()
}

/// Disables one rule for the lifetime of the process, in place of `ORBWEB_WITHOUT`.
///
/// # Panics
/// If the process has already checked a rule.
pub fn disable(name: &str) {
    DISABLED.set(Some(name.to_owned())).expect("no rule was checked yet");
}
