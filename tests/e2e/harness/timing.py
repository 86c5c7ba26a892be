"""Timing assertions. They apply only with `ORBWEB_TIMING=1`, which needs an otherwise idle machine."""

import contextlib
import os
import time
from collections.abc import Iterator

ENABLED = os.environ.get("ORBWEB_TIMING") == "1"
# The run with `ORBWEB_TIMING=1` selects tests by these markers, so it would never reach a limit in any other test.
MARKERS = ("timing", "has_timing")
# Whether the running test has one of them. `conftest.py` sets it.
is_marked = False


def assert_timing(holds: bool, what: object) -> None:
    """Asserts something that depends on the speed of the machine."""
    assert is_marked, "a test with a limit on speed needs the marker `has_timing` or `timing`"
    assert holds or not ENABLED, what


@contextlib.contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """`assert_timing` for the duration of a block. It never interrupts the block."""
    started = time.monotonic()
    yield
    took = time.monotonic() - started
    assert_timing(took < seconds, f"it took {took:.3f} s, and the limit is {seconds} s")
