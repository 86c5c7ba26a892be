"""Measures the size of a backup of three nodes, and the time and the peak memory of the commands that write it and
restore it into three nodes with another number of slots; run by `tests/bench/measure backup`.

Nine entries in ten are values. The others are publications, 100 in each stream.
"""

import asyncio
import contextlib
import pathlib
import re
import subprocess
import tempfile
import time
from typing import Any

from harness import API_KEY, Node
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import BINARY, clean_environment
from harness.redis import RedisClient, redis_cluster

BATCH = 1_000
STREAM_LENGTH = 100
# Nothing may expire during the run.
SETTINGS = ("--set", "channels.history_size=100", "--set", "channels.history_ttl=1h")


async def fill(node: Node, entries: int, size: int) -> None:
    publications = entries // 10
    with contextlib.closing(await RedisClient.connect(vars(node)["redis_port"])) as client:
        for first in range(publications, entries, BATCH):
            left = list(range(first, min(first + BATCH, entries)))
            while left:
                replies = await client.pipeline([["SET", f"key:{n}", "v" * size, "EX", 3600] for n in left])
                left = [n for n, reply in zip(left, replies, strict=True) if reply != "OK"]
    for first in range(0, publications, BATCH):
        channels = (f"c{n // STREAM_LENGTH}" for n in range(first, min(first + BATCH, publications)))
        commands = [{"publish": {"channel": channel, "data": "p" * (size - 2)}} for channel in channels]
        await node.post("batch", commands=commands, parallel=True)


def timed(command: str, file: pathlib.Path, node: Node) -> tuple[float, float, str]:
    """Returns the seconds, the peak of resident memory in MB, and the output."""
    started, arguments = time.monotonic(), [BINARY, command, file, "--node", node.http, "--api-key", API_KEY]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, env=clean_environment(), text=True) as process:
        peak_kib, status = 0, pathlib.Path(f"/proc/{process.pid}/status")
        # `wait4` would include the memory of this process before `exec`.
        while found := re.search(r"VmHWM:\s*(\d+)", status.read_text()):
            peak_kib = int(found[1])
            time.sleep(0.005)
        output, _ = process.communicate()
    assert process.returncode == 0, output
    return time.monotonic() - started, peak_kib * 1024 / 1e6, output


async def measure(entries: int, size: int) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="orbweb-backup-") as directory:
        file = pathlib.Path(directory) / "backup.orbweb"
        async with redis_cluster(3, one_thread=False, args=SETTINGS) as old:
            await fill(old[0], entries, size)
            backup_s, backup_mb, output = timed("backup", file, old[0])
        async with redis_cluster(3, one_thread=False, args=(*SETTINGS, "--set", "slots=4096")) as new:
            restore_s, restore_mb, _ = timed("restore", file, new[0])
        contents = output.rsplit("bytes: ", 1)[1].splitlines()[0]
        return {
            "backup_s": backup_s,
            "restore_s": restore_s,
            "backup_mb": backup_mb,
            "restore_mb": restore_mb,
            "bytes": file.stat().st_size,
            "contents": contents,
        }


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "backup"), {"size": (100, "bytes of a value or a publication")}
    )
    arguments.add_argument(
        "--entries", type=int, nargs="+", default=[100_000, 1_000_000], help="the sizes to measure"
    )
    options = arguments.parse_args()
    found: dict[str, Any] = {"machine": machine()}
    found["cases"] = {entries: asyncio.run(measure(entries, options.size)) for entries in options.entries}
    line = "{megabytes:.1f} MB, backup {backup_s:.1f} s and {backup_mb:.0f} MB, "
    line += "restore {restore_s:.1f} s and {restore_mb:.0f} MB ({contents})"
    rows = [
        (f"{n:,} entries", line.format(megabytes=it["bytes"] / 1e6, **it)) for n, it in found["cases"].items()
    ]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
