//! Time limits for tests. They hold only on an idle machine, so they are checked only with `ORBWEB_TIMING=1`.
use std::fmt::Display;
use std::sync::LazyLock;
use std::time::Duration;

static IS_CHECKED: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("ORBWEB_TIMING").is_some_and(|value| value == "1"));

/// With `ORBWEB_TIMING=1`, panics if `what` took longer than `limit`.
#[track_caller]
pub fn assert_within(limit: Duration, elapsed: Duration, what: impl Display) {
    assert!(!*IS_CHECKED || elapsed <= limit, "{what} took {elapsed:?}; the limit is {limit:?}");
}
