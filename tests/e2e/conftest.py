"""Runs `async def` tests, each on its own event loop and with a timeout. Deselects opt-in tests, and fails tests
that are skipped unexpectedly."""

import asyncio
import inspect
import os
import pathlib
import re

import pytest
from harness import skips, timing

# Stops a test that hangs outside of any wait with a deadline.
TEST_S = 600
# Marker → the environment variable that its tests need. They run only if it is set, or if `-m` selects the marker.
OPT_IN = {"originals": "WORKERMAN_ORIGINALS", "upgrade": "ORBWEB_RELEASED", "kubernetes": "ORBWEB_KUBERNETES"}


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = pyfuncitem._fixtureinfo.argnames
    arguments = {name: pyfuncitem.funcargs[name] for name in names}

    async def limited():
        async with asyncio.timeout(TEST_S):
            await pyfuncitem.obj(**arguments)

    asyncio.run(limited())
    return True


def pytest_generate_tests(metafunc):
    """A test that takes `sdk` runs once with each SDK."""
    if "sdk" in metafunc.fixturenames:
        metafunc.parametrize("sdk", ["js", "python"])


def pytest_collection_modifyitems(config, items):
    named = re.findall(r"\w+", config.option.markexpr)
    off = [marker for marker, variable in OPT_IN.items() if marker not in named and not os.environ.get(variable)]
    deselected = [item for item in items if any(map(item.get_closest_marker, off))]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]


def pytest_runtest_setup(item):
    timing.is_marked = any(map(item.get_closest_marker, timing.MARKERS))
    if item.get_closest_marker("originals") and not os.environ.get(OPT_IN["originals"]):
        pytest.fail(f"{OPT_IN['originals']} must name the directory in which Composer has installed the libraries")


@pytest.fixture(autouse=True)
def leaves_no_data_directory():
    """A node that is started without the harness needs a working directory of its own."""
    before = set(pathlib.Path().glob("orbweb-data/*"))
    yield
    assert set(pathlib.Path().glob("orbweb-data/*")) <= before, "a node has written into the checkout"


@pytest.fixture
def released():
    """The binary of the previous release, as `.ci/released` builds it."""
    return os.environ.get(OPT_IN["upgrade"]) or pytest.skip(skips.NO_RELEASE)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return fail_unexpected_skip((yield))


def fail_unexpected_skip(report):
    if report.skipped:
        # An expected failure counts as a skip, too.
        reason = vars(report).pop("wasxfail") if hasattr(report, "wasxfail") else report.longrepr[2]
        reason = reason.removeprefix("Skipped: ")
        if not skips.ALLOWED.get(reason):
            report.outcome = "failed"
            report.longrepr = f"unexpected skip: {reason} (harness/skips.py lists the allowed ones)"
    return report
