"""Runs the files of docs/deploy/monitoring in a real Prometheus that scrapes real nodes."""

import asyncio
import contextlib
import json
import math
import pathlib
import re
import subprocess
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from harness import Cluster, assert_timing, cluster, connect, eventually, token
from harness.node import free_port
from harness.programs import program
from harness.redis import RedisClient, open_redis

ROOT = pathlib.Path(__file__).parents[2]
MONITORING = ROOT / "docs" / "deploy" / "monitoring"
ALERTS = (MONITORING / "alerts.yaml").read_text()
# Nothing refers to this hook, so it is never called, but its metrics are exported.
HOOK = '[[hooks]]\nname = "shop"\nurl = "http://127.0.0.1:9/"\n'
# Only nodes that load certificates from files export these metrics.
ONLY_WITH_FILES = {"orbweb_link_certificate_seconds_left", "orbweb_gateway_certificate_seconds_left"}
# A busy machine alone can fire these alerts.
LATENCY_ALERTS = {"OrbwebPublishSlow", "OrbwebDeliverySlow", "OrbwebThreadBehind", "OrbwebEngineBusy"}


class Prometheus:
    """A running Prometheus."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}/api/v1"

    async def get(self, path: str, **params: str) -> dict[str, Any]:
        """Returns the whole response; the result is in `data`."""
        url = f"{self.url}/{path}"
        async with aiohttp.ClientSession() as session, session.get(url, params=params) as response:
            body = await response.json()
            assert body["status"] == "success", (params, body)
            return body

    async def query(self, expression: str) -> list[dict[str, Any]]:
        return (await self.get("query", query=expression))["data"]["result"]


@contextlib.asynccontextmanager
async def prometheus(nodes: Cluster, directory: pathlib.Path) -> AsyncIterator[Prometheus]:
    """Runs Prometheus with the manual's configuration, but with these nodes as targets and shorter intervals."""
    config = (MONITORING / "prometheus.yaml").read_text()
    config = re.sub(r"targets: .*", f"targets: {json.dumps([node.http[7:] for node in nodes])}", config)
    config = config.replace("15s", "1s").replace("alerts.yaml", str(MONITORING / "alerts.yaml"))
    (directory / "prometheus.yaml").write_text(config)
    port, binary = free_port(), program("prometheus")
    assert binary, "prometheus is missing: run `.ci/test setup`"
    process = await asyncio.create_subprocess_exec(
        binary,
        f"--config.file={directory}/prometheus.yaml",
        f"--storage.tsdb.path={directory}/data",
        f"--web.listen-address=127.0.0.1:{port}",
        "--log.level=warn",
    )
    try:
        yield Prometheus(port)
    finally:
        process.terminate()
        await process.wait()


def dashboard() -> list[str]:
    """Returns the expressions of all panels, with all instances selected."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    found = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [it.replace("$instance", ".*").replace("$__rate_interval", "1m") for it in found]


@contextlib.asynccontextmanager
async def with_a_disk() -> AsyncIterator[Cluster]:
    """Starts two nodes. The first has a data directory and a Redis port, so it also exports their metrics."""
    # The default would be a finding on a machine that allows few open files.
    async with cluster(2, start=False, more=HOOK, args=["--set", "client.connections_max=100"]) as c:
        open_redis(c[0]).args += ["--set", f"data_dir={c.directory}/data"]
        for node in c:
            node.launch()
        yield await c.wait_healthy()


@pytest.mark.has_timing
async def test_prometheus_scrapes_every_metric_that_dashboard_and_alerts_use(tmp_path: pathlib.Path) -> None:
    async with with_a_disk() as c, await connect("python", c[1], token=token("alice")) as alice:
        await alice.subscribe("chat:room")
        await c[0].call("publish", channel="chat:room", data=1)
        await alice.publish("chat:room", 2)
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as process:
            await process.pipeline([("AUTH", "wrong")])
        async with prometheus(c, tmp_path) as server:

            async def has_scraped() -> bool:
                rules = [it for group in (await server.get("rules"))["data"]["groups"] for it in group["rules"]]
                assert len(rules) == ALERTS.count("- alert:")
                assert all(rule["health"] in ("ok", "unknown") for rule in rules), rules
                # Nodes update the histograms every 250 ms. They sample the first delivery and one in eight.
                measured = "min(orbweb_gateway_publish_seconds_count{instance=~'.*'}) >= 0"
                delivered = "sum(orbweb_gateway_delivery_seconds_count) >= 1"
                seen = [await server.query(it) for it in ("sum(up) == 2", measured, delivered)]
                return all(seen) and all(rule["health"] == "ok" for rule in rules)

            await eventually(has_scraped)
            known = set((await server.get("label/__name__/values"))["data"])
            expressions = dashboard()
            used = set(re.findall(r"\borbweb_[a-z_]+\b(?!\.)", " ".join(expressions) + ALERTS))
            used -= {"orbweb_gateway_refused_", "orbweb_"}
            assert used - known - ONLY_WITH_FILES == set()
            assert len(used) > 30
            for expression in expressions:
                await server.query(expression)
            # Without the `+Inf` bucket, this would be NaN.
            slowest = "histogram_quantile(0.99, sum by (le) (orbweb_gateway_delivery_seconds_bucket))"
            seconds = float((await server.query(slowest))[0]["value"][1])
            assert 0 < seconds < math.inf
            assert_timing(seconds < 5, seconds)

            async def alerts() -> set[str]:
                return {it["labels"]["alertname"] for it in (await server.get("alerts"))["data"]["alerts"]}

            async def is_healthy() -> bool:
                """A scrape that has timed out raises an alert until the next one."""
                return await alerts() <= LATENCY_ALERTS

            await eventually(is_healthy)
            assert_timing(not await alerts(), "nothing is wrong with this cluster")


def test_each_alert_fires_and_links_to_its_section_of_the_manual() -> None:
    tested = subprocess.run(
        [program("promtool") or "promtool", "test", "rules", ROOT / "tests" / "fixtures" / "alerts.yaml"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert tested.returncode == 0, tested.stdout + tested.stderr
    names = re.findall(r"- alert: (\w+)", ALERTS)
    manual = (ROOT / "docs" / "reference" / "alerts.md").read_text()
    assert re.findall(r"manual: (\S+)", ALERTS) == [f"docs/reference/alerts.md#{name.lower()}" for name in names]
    assert re.findall(r"^## (Orbweb\w+)$", manual, re.MULTILINE) == names
