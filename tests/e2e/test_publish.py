"""`.ci/release/publish`, with a mock of GitHub's `gh`."""

import hashlib
import os
import pathlib
import subprocess
import tomllib

ROOT = pathlib.Path(__file__).parents[2]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
# Keeps a copy of each file among its arguments, as the real one uploads it.
GH = """#!/bin/sh
echo "$@" >"$UPLOADED/arguments"
for argument; do [ ! -f "$argument" ] || cp "$argument" "$UPLOADED"; done
"""


def make_assets(directory: pathlib.Path, architecture: str) -> list[str]:
    names = [f"orbweb-{VERSION}-{kind}-{architecture}.tar.gz" for kind in ("linux", "image")]
    names += [f"orbweb_{VERSION}_{architecture}.deb", f"orbweb-{VERSION}.tgz"]
    directory.mkdir()
    for name in names:
        (directory / name).write_text(name)
    sums = (f"{hashlib.sha256(name.encode()).hexdigest()}  {name}\n" for name in names)
    (directory / "SHA256SUMS").write_text("".join(sums))
    return names


def test_only_a_complete_release_of_the_tagged_version_is_published(tmp_path: pathlib.Path) -> None:
    uploaded, amd64, arm64 = (tmp_path / name for name in ("uploaded", "amd64", "arm64"))
    names = {*make_assets(amd64, "amd64"), *make_assets(arm64, "arm64")}
    uploaded.mkdir()
    (tmp_path / "gh").write_text(GH)
    (tmp_path / "gh").chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "UPLOADED": str(uploaded)}
    env |= {"GITHUB_SERVER_URL": "https://example.org", "GITHUB_REPOSITORY": "team/orbweb"}

    def publish(*arguments: object) -> str:
        command = [ROOT / ".ci/release/publish", *map(str, arguments)]
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        assert (done.returncode == 0) == any(uploaded.iterdir()), done
        return done.stderr

    assert "orbweb-9.9.9.tgz is missing" in publish("v9.9.9", amd64, arm64)
    assert "arm64.tar.gz is missing" in publish(f"v{VERSION}", amd64)
    package = arm64 / f"orbweb_{VERSION}_arm64.deb"
    package.write_text("cut off")
    assert "is damaged" in publish(f"v{VERSION}", amd64, arm64)
    package.write_text(package.name)
    assert publish(f"v{VERSION}", amd64, arm64) == ""
    assert (uploaded / "arguments").read_text().startswith(f"release create v{VERSION} --verify-tag")
    assert {line.split()[1] for line in (uploaded / "SHA256SUMS").read_text().splitlines()} == names
    subprocess.run(["sha256sum", "--check", "--quiet", "SHA256SUMS"], cwd=uploaded, check=True)
    notes = (uploaded / "notes.md").read_text()
    assert f"](https://example.org/team/orbweb/blob/v{VERSION}/docs/" in notes and "\n## " not in notes
