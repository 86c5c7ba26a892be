"""Runs each benchmark as briefly as possible. Each must print all of its results."""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal

import pytest
from harness.latency import LATENCY
from harness.node import BINARY

COMMAND = pathlib.Path(__file__).parents[1] / "bench" / "measure"
LATENCIES = r"p50 [\d.]+ ms, p99 [\d.]+ ms, max [\d.]+ ms"
WAITS = r"p50 [\d.]+, p99 [\d.]+, max [\d.]+ ms of \d+ in [\d.]+ s"

# Arguments → rows that the command must print: a name and a pattern for the result.
RUNS = {
    "failover --kills 1 --publications 300 --rate 300 --nodes 3 --users 50": [],
    "small_keys --keys 100": [
        (f"a counter with a TTL, {system}", r"-?\d+ bytes, a start takes [\d.]+ s of CPU") for system in ("Orbweb", "Redis")
    ],
    "collections --small 10 --large 100 --changes 50": [("ZADD, two nodes", r"[\d.]+ µs small.* bytes")],
    "keys --sizes 300 --idle 0": [
        ("300 keys: bytes for a key", r"-?\d+ for each replica, Redis -?\d+"),
        *((f"300 keys: longest write {when}", r"\d+ ms") for when in ("in a join", "in a drain", "in a kill")),
        ("300 keys: start from data_dir", r"[\d.]+ s"),
    ],
    "idle --keys 10 --users 10 --connections 1 --rest 0 --seconds 1": [
        (data, r"[\d.]+ ms of CPU a second, longest pause [\d.]+ ms")
        for data in ("empty", "10 keys", "100 keys", "10 users and streams", "100 connections")
    ],
    "memory --users 50 --streams 50 --publications 1 --seconds 1": [
        (f"50 {kept}, {kind}", r"[\d.]+ \+ [\d.]+ \+ [\d.]+ MB .* -?\d+ bytes each")
        for kept in ("users", "streams")
        for kind in ("RSS", "PSS")
    ]
    + [
        ("publish → deliver, 3 nodes with 50 streams", LATENCIES),
        ("publish → deliver, a node with no channels", LATENCIES),
        ("publish → deliver, a node with 50 channels", LATENCIES),
    ],
    "admission --clients 50 --storm 100 --seconds 1": [
        ("hard limit high: clients reached", "50"),
        ("100 clients at once", r"half in [\d.]+ s, all in [\d.]+ s, refused \{\}"),
    ],
    "gatewayworker --sizes 1,2 --members 4 --rate 100 --seconds 1 --idle 1 --rounds 1 --connections 40": [
        *(
            (f"CPU, {kind}, {size} nodes", r"Orbweb -?[\d.]+ µs, one address -?[\d.]+ µs")
            for kind in (
                "a second at rest",
                "sendToUid",
                "sendToGroup, 4 members",
                "onMessage and its answer",
            )
            for size in (1, 2)
        ),
        ("an idle connection", r"Orbweb -?\d+ bytes, one address -?\d+ bytes"),
    ],
    "backend --seconds 1 --clients 20 --watchers 1": [
        ("a publication alone: a call", LATENCIES),
        ("a publication alone: CPU of all nodes for each", r"[\d.]+ µs"),
        ("100 publications in a call: a call", LATENCIES),
        ("100 publications in a call: CPU of all nodes for each", r"[\d.]+ µs"),
        ("clients that a hook lets in", r"\d+ a second of 20"),
        ("events, with the subscriptions that make them", r"\d+ a second of 100, in \d+ requests"),
        ("events of publications, with these", r"\d+ a second of 100"),
    ],
    "disk --seconds 1 --rounds 1 --rate 200 --idle 1 --publications 500": [
        *(
            (f"Orbweb, {mode}: {figure}", value)
            for mode in ("none", "default", "100ms", "0s")
            for figure, value in (
                ("publish → deliver", LATENCIES),
                ("publish → acknowledge", LATENCIES),
                ("CPU of all nodes", r"-?[\d.]+ µs"),
            )
        ),
        ("Orbweb, none: bytes written for each published", r"0\.0"),
        ("Orbweb, default: bytes written for each published", r"[1-9][\d.]*"),
        *(
            (f"start with 500 publications after nodes were {mode}", r"[\d.]+ s, from \d+ MB on all disks")
            for mode in ("stopped", "killed")
        ),
    ],
    "redis --seconds 0 --rounds 1 --clients 4 --keys 50 --incr-pipeline 16 --distant-pipeline 5": [
        (f"{command}, {pipeline} at once, {system}", r"[\d,]+ a second, +[\d.]+ µs")
        for command in ("GET", "SET", "PUBLISH", "INCR", "SCRIPT", "JOB")
        for pipeline in ((1,) if command == "JOB" else (1, 16))
        for system in ("one Redis", "Redis and replica", "one node", "two nodes", "two nodes, not at the owner")
    ]
    + [(f"5 MULTI at a distance, {system}", r"[\d.]+ ms") for system in ("one Redis", "three nodes")],
    "redis_copy --keys 50": [(f"50 {kind}", r"[\d.]+ s") for kind in ("strings", "hashes of three fields")],
    "restart --restarts 1 --nodes 2": [("longest wait, with data_dir", r"p50 \d+ ms, max \d+ ms")],
    "offline --kills 1 --users 6": [
        ("1 kills: users who stayed away and were told offline", r"[1-9]\d*"),
        ("told offline while connected", "0"),
        ("from the kill until the backend knew", r"p50 [\d.]+ s, p99 [\d.]+ s, max [\d.]+ s"),
    ],
    "memory_limit --seconds 2 --connections 3": [
        ("a client fills channels, three nodes", r"\d+ \+ \d+ \+ \d+ MB at most, 3 left"),
        ("3 connections read no answers, one node", r"\d+ MB at most, 1 left"),
    ],
    # These nodes are unoptimised and share the machine, so this can't check how long slots may be parked.
    "rebalance --megabytes 2 --rate 300 --seconds 1 --parked-max 2000": [
        ("payload, each copy", r"\d+ MB in [\d.]+ s"),
        ("joined: up after", r"[\d.]+ s"),
        ("slots that moved", r"join \d+, drain \d+"),
        *((f"publish → acknowledge, {phase}", WAITS) for phase in ("before", "join", "between", "drain", "after")),
        ("acknowledged", r"[1-9]\d*"),
        ("lost", "0"),
    ],
}


async def measure(*args):
    """Runs the command on the binaries of these tests. Returns its output if it succeeds."""
    process = await asyncio.create_subprocess_exec(
        str(COMMAND),
        *args,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "ORBWEB_BINARY": str(BINARY), "ORBWEB_LATENCY": LATENCY},
        start_new_session=True,
    )
    try:
        out, errors = await process.communicate()
    finally:
        # An interrupted command also stops its nodes.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGINT)
    assert process.returncode == 0, (out + errors).decode()
    return out.decode(), errors.decode()


# The benchmarks count events within one second, and their clients run at the lowest priority.
@pytest.mark.timing
@pytest.mark.parametrize("args", RUNS)
async def test_a_benchmark_prints_its_results(args, tmp_path):
    file = tmp_path / "figures.json"
    out, errors = await measure(*args.split(), "--json", str(file))
    for name, figure in RUNS[args]:
        assert re.search(rf"^{re.escape(name)}  +{figure}", out, re.MULTILINE), (name, out)
    found = json.loads(file.read_text())
    if args.startswith("failover"):
        (fault,) = found["faults"]
        assert fault["resumed_s"] > 0 and found["problems"] == [], found
        assert re.search(r"^1/1 kill owner", errors, re.MULTILINE), errors
    else:
        assert found["machine"]["cores"] == os.cpu_count()


# The benchmark counts all datagrams in its network namespace, so it needs its own.
@pytest.mark.hosts
async def test_the_scale_benchmark_reports_each_cluster_size(tmp_path):
    file = tmp_path / "figures.json"
    args = "scale --sizes 3,4 --idle 1 --rate 100 --seconds 1 --json"
    out, _ = await measure(*args.split(), str(file))
    heading, _, *rows = [line.split("|") for line in out.splitlines() if line.startswith("|")]
    assert [row[1].strip() for row in rows] == ["3", "4"], out
    assert all(len(row) == len(heading) for row in rows), out
    sizes = json.loads(file.read_text())["sizes"]
    assert [size["links"] for size in sizes] == [2, 3], sizes
    for size in sizes:
        assert size["death"]["claims"] >= 1 and size["join"]["claims"] >= 1, size
        assert size["publication"]["datagrams"] > 1 and size["idle"]["bytes"] > 0, size
        assert size["publication_to_all"]["datagrams"] > 1, size
