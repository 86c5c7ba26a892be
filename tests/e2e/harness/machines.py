"""Containers and machines with systemd, from the root directories that `.ci/release/check` has prepared. Each has its
own address, processes and copy of the files, and none of this machine's environment or root CAs."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence

from .hosts import Host, run
from .waiting import DEADLINE_S

PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ROOT_CAS = "etc/ssl/certs/ca-certificates.crt"
DEVICES = {"null": "1 3", "zero": "1 5", "full": "1 7", "random": "1 8", "urandom": "1 9", "tty": "5 0", "ptmx": "5 2"}
# Starts systemd in a control group of its own. It can't change the kernel's settings. In a chroot, the kernel would
# refuse the user namespace of `PrivateUsers`.
BOOT = """
mkdir "$0/dev/pts" "$0/dev/shm"
mount -t devpts -o newinstance devpts "$0/dev/pts"
mount -t sysfs -o ro sysfs "$0/sys"
mount -t cgroup2 cgroup2 "$0/sys/fs/cgroup"
mount --bind -o ro "$0/proc/sys" "$0/proc/sys"
cd "$0" && pivot_root . mnt && umount --lazy /mnt
exec env -i container=test /lib/systemd/systemd --unit=basic.target --log-target=journal
"""


def image_config() -> dict:
    """The image's configuration, as a container engine reads it."""
    return json.loads(pathlib.Path(os.environ["ORBWEB_IMAGE_JSON"]).read_text())["Docker"]["config"]


class Machine:
    """A root directory on a host."""

    def __init__(self, host: Host, directory: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self.host, self.root, self.log = host, directory / "root", directory / "log"
        self._directory, self._stack = directory, stack
        self._init_pid = ""

    def write(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def trust(self, certificate: pathlib.Path) -> None:
        """Makes a CA one of the public ones. A system without those doesn't get it either."""
        if (self.root / ROOT_CAS).exists():
            self.write(ROOT_CAS, (self.root / ROOT_CAS).read_text() + certificate.read_text())

    def mount_volume(self, path: str, options: str) -> None:
        (self.root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", options, "volume", f"{self.root}{path}")

    def make_read_only(self) -> None:
        run("mount", "-o", "remount,bind,ro", str(self.root))

    def container_command(self, command: Sequence[str], env: Mapping[str, str], user: str = "") -> list[str]:
        """Runs a command with the image's environment, and by default as the image's user."""
        config = image_config()
        variables = [*config["Env"], *(f"{name}={value}" for name, value in env.items())]
        chroot = ["chroot", f"--userspec={user or config['User']}", "--groups=", str(self.root)]
        return [*self._unshare(), *chroot, "env", "-i", *variables, *command]

    def start(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self._stack.callback(process.wait)
        self._stack.callback(kill_group, process.pid)
        return process

    def boot(self) -> None:
        """Starts systemd, with the journal as its only service."""
        for wanted in self.root.glob("lib/systemd/system/*.wants/*"):
            if "journald" not in wanted.name:
                wanted.unlink()
        for path in ("/run", "/tmp"):
            self.mount_volume(path, "mode=755")
        groups = self._directory / "cgroup"
        groups.mkdir()
        run("mount", "-t", "cgroup2", "cgroup2", str(groups))
        own = next(line[3:] for line in pathlib.Path("/proc/self/cgroup").read_text().split() if line[:3] == "0::")
        group = groups / own.lstrip("/") / self._directory.name
        group.mkdir()
        self._stack.callback(remove_group, group)
        enter = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(group)]
        process = self.start([*enter, *self._unshare(), "--cgroup", "sh", "-ec", BOOT, str(self.root)])
        deadline = time.monotonic() + DEADLINE_S
        while not (self.root / "run/systemd/private").exists():
            assert process.poll() is None and time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.05)
        self._init_pid = pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().strip()

    def enter(self) -> list[str]:
        """The prefix that runs a command as root on a machine that has booted."""
        return ["nsenter", "--all", "--target", self._init_pid, "env", "-i", PATH]

    def shell(self, script: str, check: bool = True) -> str:
        """Runs commands as root on a machine that has booted."""
        done = subprocess.run([*self.enter(), "sh", "-ec", script], capture_output=True, text=True, check=False)
        assert done.returncode == 0 or not check, f"{script}: {done.stdout}{done.stderr}"
        return done.stdout

    def output(self) -> str:
        journal = self.shell("journalctl --no-pager --lines=40", check=False) if self._init_pid else ""
        return (self.log.read_text()[-4000:] if self.log.exists() else "") + journal

    def _unshare(self) -> list[str]:
        return [*self.host.prefix, "unshare", "--pid", "--uts", "--ipc", "--fork", f"--mount-proc={self.root}/proc"]


def kill_group(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def remove_group(group: pathlib.Path) -> None:
    (group / "cgroup.kill").write_text("1")
    while "populated 1" in (group / "cgroup.events").read_text():
        time.sleep(0.05)
    for directory, _, _ in os.walk(group, topdown=False):
        os.rmdir(directory)


@contextlib.contextmanager
def machine(host: Host, base: str, names: Mapping[str, Sequence[str]]) -> Iterator[Machine]:
    """A machine with a copy of the root directory that the variable `base` names. It resolves `names` to addresses."""
    directory = pathlib.Path(tempfile.mkdtemp(prefix="orbweb-machine-"))
    with contextlib.ExitStack() as stack:
        stack.callback(directory.rmdir)
        run("mount", "-t", "tmpfs", "-o", "mode=755", "machine", str(directory))
        stack.callback(run, "umount", "--lazy", str(directory))
        it = Machine(host, directory, stack)
        for name in ("root", "upper", "work"):
            (directory / name).mkdir()
        layers = f"lowerdir={os.environ[base]},upperdir={directory}/upper,workdir={directory}/work"
        run("mount", "-t", "overlay", "-o", layers, "overlay", str(it.root))
        it.mount_volume("/dev", "mode=755")
        for name, numbers in DEVICES.items():
            run("mknod", "-m", "666", f"{it.root}/dev/{name}", "c", *numbers.split())
        lines = [f"{address} {name}\n" for name, addresses in names.items() for address in addresses]
        it.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(lines))
        it.write("/etc/resolv.conf", "")
        try:
            yield it
        except BaseException:
            print(f"--- {host.name}\n{it.output()}")
            raise
