"""Third-party programs that `.ci/test setup` has unpacked."""

import os
import shutil


def program(name: str) -> str | None:
    """The path of a program, or `None` if it is missing. An unpacked one takes precedence over an installed one."""
    directories = [os.environ.get("ORBWEB_PROGRAMS", ""), os.environ.get("PATH", os.defpath)]
    return shutil.which(name, path=os.pathsep.join(directories))
