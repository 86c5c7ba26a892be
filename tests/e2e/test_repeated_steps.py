"""The manual's commands when they run again, in another directory, or after a failure. Each machine is a directory,
and `ssh` and `systemctl` are mocks; test_tutorials.py has the first day on real ones."""

import os
import pathlib
import re
import shutil
import subprocess

import pytest
from harness.node import BINARY
from harness.releases import ROOT, check_out
from harness.terminal import commands

DOCS = ROOT / "docs"
TUTORIAL = commands(DOCS / "tutorials/production.md")
NEW, CONFIGURE = TUTORIAL["2. Configure"].split("\n", 1)
RENEW, CERTBOT = commands(DOCS / "recipes/secrets.md")["Certificates"].splitlines()
HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
MOCKS = {
    "ssh": r'cd "$HOME/$1" || exit 255; shift; line=$*; exec sh -c "${line//\/etc\/orbweb/.}"',
    "systemctl": "case $1 in enable) touch enabled ;; is-enabled) test -e enabled ;; esac",
    **dict.fromkeys(("scp", "apt-get", "docker", "kubectl"), "exit 1"),
}


class Operator:
    """Has followed the tutorial in the directory `first-day`."""

    def __init__(self, home: pathlib.Path) -> None:
        self.home = home
        for name in ("bin", "first-day", "later", *HOSTS):
            (home / name).mkdir()
        (home / "bin/orbweb").symlink_to(BINARY.resolve())
        for name, script in MOCKS.items():
            self.mock(name, script)
        for host in HOSTS:
            (home / host / "orbweb.toml").touch(0o600)
        self.get_certificate("first-day", age_days=60)
        self.run(f"{NEW}\nsed -i 's|/etc/orbweb/||; s|/var/lib/orbweb|{home}|' orbweb.toml\n{CONFIGURE}", "first-day")

    def mock(self, name: str, script: str) -> None:
        (self.home / "bin" / name).write_text(f"#!/bin/bash\n{script}\n")
        (self.home / "bin" / name).chmod(0o755)

    def run(self, text: str, directory: str = "later", *, fails: bool = False) -> str:
        """Like a terminal, it continues after a command that fails."""
        text = text.replace("/usr/share/orbweb", str(DOCS / "deploy")).replace("10.0.0.", "127.0.0.")
        env = {"PATH": f"{self.home}/bin:{os.environ['PATH']}", "HOME": str(self.home)}
        done = subprocess.run(["bash", "-c", text], cwd=self.home / directory, env=env, capture_output=True, check=False)
        output = (done.stdout + done.stderr).decode()
        assert bool(done.returncode) == fails, output
        return output

    def get_certificate(self, directory: str = "later", age_days: int = 0, name: str = "chat.example.org") -> None:
        new = f"openssl req -x509 -days 90 -newkey ed25519 -nodes -subj / -addext 'subjectAltName=DNS:{name}'"
        self.run(f"faketime -f -{age_days}d {new} -keyout privkey.pem -out fullchain.pem", directory)

    def files(self, pattern: str = "127.*/*") -> dict[pathlib.Path, bytes]:
        return {path: path.read_bytes() for path in self.home.glob(pattern)}


@pytest.fixture
def operator(tmp_path: pathlib.Path) -> Operator:
    return Operator(tmp_path)


@pytest.mark.parametrize("by_certbot", [False, True])
def test_a_renewal_changes_only_the_certificates(operator: Operator, by_certbot: bool) -> None:
    operator.get_certificate()
    renewed = {path: (operator.home / "later" / path.name).read_bytes() for path in operator.files("127.*/*.pem")}
    expected = operator.files() | renewed
    if by_certbot:
        hook = CERTBOT.split("'")[1]
        operator.run(f"mkdir ~/live; ln -s ~/later/*.pem ~/live; RENEWED_LINEAGE=~/live {hook}", "first-day")
    else:
        operator.run(RENEW)
    assert operator.files() == expected
    assert [path.lstat().st_mode & 0o777 for path in renewed] == [0o600] * 6


@pytest.mark.parametrize(
    ("age_days", "mistake", "reason"),
    [
        (0, "rm *", "expected a certificate"),
        (0, ": >privkey.pem", "expected an unencrypted key"),
        (0, "cp ../first-day/privkey.pem .", "isn't the key"),
        (70, "", "has a newer certificate"),
        (100, "", "has expired"),
    ],
)
def test_a_wrong_certificate_changes_nothing(operator: Operator, age_days: int, mistake: str, reason: str) -> None:
    before = operator.files()
    operator.get_certificate(age_days=age_days)
    assert reason in operator.run(f"{mistake}\n{RENEW}", fails=True)
    assert operator.files() == before


def test_a_certificate_must_share_a_name_with_the_installed_one(operator: Operator) -> None:
    before = operator.files()
    operator.get_certificate(name="shop.example.org")
    assert "another site, chat.example.org" in operator.run(RENEW, fails=True)
    assert operator.files() == before

    for name in ("*.example.org", "www.example.com,DNS:chat.example.org"):
        operator.get_certificate(name=name)
        operator.run(RENEW)


def test_a_renewal_continues_after_a_host_that_is_down(operator: Operator) -> None:
    shutil.rmtree(operator.home / HOSTS[0])
    operator.get_certificate()
    assert operator.run(RENEW, fails=True).endswith(f"for: {HOSTS[0]}\n")
    assert set(operator.files("127.*/*.pem").values()) == set(operator.files("later/*").values())


def test_a_missing_invalid_or_outdated_file_replaces_no_configuration(operator: Operator) -> None:
    operator.run("cp ../first-day/*.pem .; sed -i '$a # changed since' ~/127.*/orbweb.toml")
    before = operator.files("127.*/orbweb.toml")
    assert "is missing" in operator.run(CONFIGURE, fails=True)
    assert "copis" in operator.run(f"echo 'copis = 2' >orbweb.toml\n{CONFIGURE}", fails=True)
    operator.run(f"nodes='{' '.join(HOSTS)}'\n{TUTORIAL['3. Start'].splitlines()[0]}")
    assert "is in use" in operator.run(CONFIGURE, "first-day", fails=True)
    assert "is in use" in operator.run(f"rm orbweb.toml\n{NEW}\n{CONFIGURE}", fails=True)
    assert operator.files("127.*/orbweb.toml") == before


def test_a_failed_upgrade_or_backup_does_not_end_with_success(operator: Operator) -> None:
    (operator.home / "bin/orbweb").unlink()
    operator.mock("orbweb", 'test "$1" != backup')
    operator.mock("systemctl", "exit 1")
    operator.run(TUTORIAL["5. Back up"], fails=True)
    operator.run(TUTORIAL["7. Upgrade"], fails=True)
    operator.run(commands(DOCS / "recipes/upgrade.md")["Upgrade"], fails=True)
    operator.run(commands(DOCS / "recipes/backup.md")["Back up and restore"], fails=True)
    operator.run(f"echo earlier >monday.orbweb\n{commands(DOCS / 'reference/chart.md')['Backups']}", fails=True)
    assert operator.run("cat monday.orbweb") == "earlier\n"


def test_prometheus_keeps_later_changes(operator: Operator) -> None:
    operator.mock("apt-get", "touch prometheus.yml")
    monitor = TUTORIAL["6. Monitor"].replace("/etc/prometheus", ".")
    config = operator.run(f"{monitor}\necho '# changed since' >>prometheus.yml\n{monitor}\ncat prometheus.yml")
    assert "127.0.0.3:9000" in config and "# changed since" in config


def test_secrets_for_docker_are_written_once(operator: Operator) -> None:
    write = commands(DOCS / "recipes/docker.md")["On several hosts"].split("chown")[0]
    operator.run(write, fails=True)
    operator.mock("docker", 'exec "${@:3}"')
    operator.run(write)
    before = operator.files("later/*")
    operator.run(write, fails=True)
    assert operator.files("later/*") == before

    operator.mock("docker", "")
    start = "".join(re.findall(r"(?m)^#   (.*\n)", (DOCS / "deploy/compose.yaml").read_text()))
    assert operator.run(f"{start}cat ~/orbweb.env") == operator.run(f"{start}cat ~/orbweb.env")
    operator.run("set -a; . ~/orbweb.env; orbweb config check")


@pytest.mark.upgrade
def test_the_rollback_names_each_setting_that_the_last_release_lacks(tmp_path: pathlib.Path) -> None:
    def settings(page: pathlib.Path) -> set[str]:
        return set(re.findall(r"(?m)^\| (`[\w.]+`) \|", page.read_text()))

    reference = DOCS / "reference/configuration.md"
    steps = (DOCS / "recipes/upgrade.md").read_text().split("\n## Roll back\n")[1].split("\n## ")[0]
    released = settings(check_out(reference, tmp_path))
    assert "`api.keys`" in released
    assert [name for name in settings(reference) - released if name not in steps] == []
