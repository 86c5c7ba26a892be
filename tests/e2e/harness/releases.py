"""Files of earlier releases, from the git history."""

import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).parents[3]
(LAST_RELEASE,) = re.findall(r"(?m)^RELEASED=(\w+)", (ROOT / ".ci/lib").read_text())


def check_out(path: pathlib.Path, directory: pathlib.Path, commit: str = LAST_RELEASE) -> pathlib.Path:
    """Copies a file or a directory as it was at that commit, and returns the copy."""
    relative = path.relative_to(ROOT)
    archive = subprocess.check_output(["git", "archive", commit, relative], cwd=ROOT)
    subprocess.run(["tar", "--extract", "--directory", directory], input=archive, check=True)
    return directory / relative
