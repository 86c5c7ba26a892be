//! Mutation testing: protocol rules that a test build can disable. A simulation or a test must then fail. Only builds
//! with `--cfg mutants` can disable a rule; in all others `is_disabled` is `false` at compile time. In such a build,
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
