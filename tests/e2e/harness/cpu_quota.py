"""Limits the CPU of a group of processes, so that a load generator on the same machine can overload them. Needs root."""

import contextlib
import os
import pathlib
from collections.abc import Iterator

CGROUPS = pathlib.Path("/sys/fs/cgroup")
# Short, so that the processes are slow, and don't stall.
PERIOD_US = 10_000


@contextlib.contextmanager
def cpu_quota(pids: list[int], percent: int) -> Iterator[None]:
    """Gives the processes this share of one core, all together."""
    is_v2 = (CGROUPS / "cgroup.controllers").exists()
    root = CGROUPS if is_v2 else CGROUPS / "cpu"
    group, quota_us = root / f"orbweb-bench-{os.getpid()}", PERIOD_US * percent // 100
    limits = {"max": f"{quota_us} {PERIOD_US}"} if is_v2 else {"cfs_period_us": PERIOD_US, "cfs_quota_us": quota_us}

    group.mkdir()
    try:
        for name, value in limits.items():
            (group / f"cpu.{name}").write_text(str(value))
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
            # On several cores, one may take the whole quota for many periods.
            for thread in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread), {max(os.sched_getaffinity(0))})
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (root / "cgroup.procs").write_text(member)
        group.rmdir()
