"""`.ci/release/publish`, with a mock of GitHub's `gh`."""

import base64
import hashlib
import json
import os
import pathlib
import subprocess
import tomllib
import urllib.request

import pytest
from harness import eventually
from harness.control_plane import loopback_certificate, server
from harness.node import free_port
from test_kubernetes import CHART, needs_helm

ROOT = pathlib.Path(__file__).parents[2]
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
# Keeps a copy of each file among its arguments, as the real one uploads it.
GH = """#!/bin/sh
echo "$@" >"$UPLOADED/arguments"
for argument; do [ ! -f "$argument" ] || cp "$argument" "$UPLOADED"; done
"""
# For the registry: bcrypt of the password "right".
USERS = "ann:$2y$04$L.uIAYmMqdCTKVkH.yrKieSv.BxgXcSk5bJvyMvhYz2CpS32pWYoa"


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


@pytest.mark.kubernetes
@needs_helm
async def test_the_pushed_chart_names_an_image_for_both_architectures(tmp_path: pathlib.Path) -> None:
    tls, host = loopback_certificate(tmp_path), f"127.0.0.1:{free_port()}"
    env = {"PATH": f"{tmp_path}:{os.environ['ORBWEB_PROGRAMS']}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    env |= {"GITHUB_SERVER_URL": "https://example.org", "GITHUB_REPOSITORY": "Team/Orbweb", "UPLOADED": "uploaded"}
    env |= {"REGISTRY": host, "REGISTRY_USER": "ann", "SSL_CERT_FILE": str(tmp_path / "cert.pem")}

    def shell(script: str) -> str:
        return subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, env=os.environ | env, text=True)

    def get(path: str) -> dict:
        accepted = (f"application/vnd.docker.distribution.{kind}.v2+json" for kind in ("manifest", "manifest.list"))
        headers = {"Authorization": f"Basic {base64.b64encode(b'ann:right').decode()}", "Accept": ",".join(accepted)}
        with urllib.request.urlopen(urllib.request.Request(f"https://{host}/v2/{path}", None, headers), context=tls) as reply:
            return json.load(reply)

    (tmp_path / "gh").write_text(GH)
    (tmp_path / "users").write_text(USERS)
    shell("chmod +x gh; mkdir uploaded")
    for architecture in ("amd64", "arm64"):
        make_assets(tmp_path / architecture, architecture)
        shell(f"""cd {architecture}
            store() {{ buildah --root "$PWD/store" --runroot "$PWD/run" --storage-driver vfs "$@"; }}
            container=$(store from --format docker scratch)
            store config --arch {architecture} --healthcheck 'CMD true' "$container"
            store commit --quiet --format docker "$container" docker-archive:image.tar:orbweb:{VERSION}
            gzip <image.tar >orbweb-{VERSION}-image-{architecture}.tar.gz
            helm package {CHART}
            sha256sum orbweb* >SHA256SUMS""")
    config = {
        "version": "0.1",
        "storage": {"inmemory": {}},
        "auth": {"htpasswd": {"realm": "test", "path": "users"}},
        "http": {"addr": host, "tls": {"certificate": "cert.pem", "key": "key.pem"}},
    }
    (tmp_path / "registry.json").write_text(json.dumps(config))

    with server(tmp_path, "docker-registry serve registry.json"):
        await eventually(lambda: get("_catalog"))
        publish = f"{ROOT}/.ci/release/publish v{VERSION} amd64 arm64"
        assert not shell(f"! REGISTRY_PASSWORD=wrong {publish} && ls uploaded")
        shell(f"REGISTRY_PASSWORD=right {publish}; cd uploaded; sha256sum --check SHA256SUMS")

        shell(f"helm registry login {host} --username ann --password-stdin <<<right")
        for chart in (f"oci://{host}/team/orbweb/charts/orbweb --version {VERSION}", f"uploaded/orbweb-{VERSION}.tgz"):
            assert f"image: {host}/team/orbweb:{VERSION}\n" in shell(f"helm template {chart}")
        images = get(f"team/orbweb/manifests/{VERSION}")["manifests"]
        assert [image["platform"]["architecture"] for image in images] == ["amd64", "arm64"]
        for image in images:
            digest = get(f"team/orbweb/manifests/{image['digest']}")["config"]["digest"]
            assert "Healthcheck" in get(f"team/orbweb/blobs/{digest}")["config"]
