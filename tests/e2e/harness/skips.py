"""The only reasons for which a test may be skipped. `conftest.py` turns any other skip into a failure."""

import os

NO_CONDA = "the program comes from conda-forge, and micromamba isn't installed"
NO_RELEASE = "ORBWEB_RELEASED names no released binary"
NO_SYSTEMD = "systemd-analyze isn't installed"

IS_CI = bool(os.environ.get("CI"))
# Reason → whether it is acceptable on this machine.
ALLOWED = {
    # Debian doesn't package micromamba.
    NO_CONDA: not IS_CI,
    # A checkout without git history can't build the previous release.
    NO_RELEASE: not IS_CI,
    # The setup installs no init system on a developer's machine.
    NO_SYSTEMD: not IS_CI,
}
