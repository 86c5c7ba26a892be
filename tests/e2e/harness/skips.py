"""The only reasons for which a test may be skipped. `conftest.py` turns any other skip into a failure."""

import os
import platform

NO_HELM = "there is no helm for this processor"
NO_RELEASE = "ORBWEB_RELEASED names no released binary"
NO_SYSTEMD = "systemd-analyze isn't installed"

IS_CI = bool(os.environ.get("CI"))
# Reason → whether it is acceptable on this machine.
ALLOWED = {
    # The package from which the setup takes helm is for x86-64 only.
    NO_HELM: platform.machine() != "x86_64",
    # A checkout without git history can't build the previous release.
    NO_RELEASE: not IS_CI,
    # The setup installs no init system on a developer's machine.
    NO_SYSTEMD: not IS_CI,
}
