"""Unusual network paths between hosts: NAT, firewalls and small MTUs."""

import contextlib
import pathlib
from collections.abc import AsyncIterator, Callable, Iterator

import aiohttp
import pytest
from harness import Cluster, Node, cluster, eventually
from harness.hosts import Host, hosts, run

pytestmark = pytest.mark.hosts

# A virtual IP that no host has, like that of a Kubernetes service.
SERVICE = "10.77.100.1"


def serve(host: Host, port: int, node: Node) -> None:
    """On `host`, forwards UDP for this port of the virtual IP to a node."""
    run("ip", "-n", host.name, "route", "add", f"{SERVICE}/32", "dev", "eth0")
    run(*host.prefix, "nft", "add table ip service")
    hook = "{ type nat hook output priority -100 ; }"
    run(*host.prefix, "nft", f"add chain ip service out {hook}")
    rule = f"ip daddr {SERVICE} udp dport {port} dnat to {node.mesh_address}"
    run(*host.prefix, "nft", f"add rule ip service out {rule}")


@contextlib.contextmanager
def named(name: str, address: str, directory: pathlib.Path) -> Iterator[None]:
    """Maps a host name to an address. Only this test's processes see it: they have their own mount namespace."""
    table = directory / "hosts"
    table.write_text(f"{address} {name}\n")
    run("mount", "--bind", str(table), "/etc/hosts")
    try:
        yield
    finally:
        run("umount", "/etc/hosts")


@contextlib.asynccontextmanager
async def nodes_on(machines: list[Host]) -> AsyncIterator[Cluster]:
    """Creates a node on each host, not started and without seeds."""
    async with cluster(0) as c:
        for host in machines:
            c.node(host.name, host=host.address, prefix=host.prefix, join=[])
        yield c


async def reasons(node: Node) -> list[str]:
    async with aiohttp.ClientSession() as session, session.get(f"{node.http}/readyz") as response:
        return (await response.json())["reasons"]


async def test_a_seed_may_be_behind_nat(tmp_path: pathlib.Path) -> None:
    with hosts(2) as machines, named("service.test", SERVICE, tmp_path):
        async with nodes_on(machines) as c:
            serve(machines[0], 7400, c[1])
            c[0].join = ["service.test:7400"]
            for node in c:
                node.launch()
            for node in c:
                await node.ready()
            await c.settled()


async def test_a_node_reports_why_it_is_not_ready() -> None:
    with hosts(2) as machines:
        async with nodes_on(machines) as c:
            c[0].join = [c[1]]
            machines[1].cut_peers()
            for node in c:
                node.launch()
            address = c[1].mesh_address

            async def has_reported() -> bool:
                output = (await reasons(c[0]))[-1]
                return output.startswith(f"waits for another node: {address} answers by TCP, but not")

            await eventually(has_reported, 10, "the node says that UDP doesn't get through")
            await c[0].wait_for_log("dial.failed", address)
            machines[1].heal_peers()
            await c[0].ready()
            await eventually(lambda: "dial.answered" in c[0].log, 5, "the log tells the end")


def drop_icmp(host: Host) -> None:
    """Drops the host's outgoing ICMP, so that it doesn't report closed UDP ports."""
    run(*host.prefix, "nft", "add table inet hush")
    run(*host.prefix, "nft", "add chain inet hush out { type filter hook output priority 0 ; }")
    run(*host.prefix, "nft", "add rule inet hush out meta l4proto icmp drop")


@pytest.mark.parametrize(
    ("reports_closed_ports", "why"),
    [(True, "has no process at this UDP port"), (False, "is up, but no node answers at this port")],
)
async def test_a_node_that_is_not_started_is_never_mistaken_for_a_firewall(
    reports_closed_ports: bool, why: str
) -> None:
    with hosts(2) as machines:
        if not reports_closed_ports:
            drop_icmp(machines[1])
        async with nodes_on(machines) as c:
            c[0].join = [c[1]]
            c[0].launch()
            missing = f"waits for another node: {c[1].mesh_address} {why}"

            async def has_reported() -> bool:
                return (await reasons(c[0]))[-1].startswith(missing)

            await eventually(has_reported, 10, "the node says that the other one isn't there")

            # By then, the other host rate-limits its ICMP replies.
            async def tried() -> bool:
                return await c[0].counter("orbweb_link_dials_total") >= 8

            await eventually(tried, 60, "the node tries again and again")
            assert await has_reported(), await reasons(c[0])


def small_mtu_at_hosts(machines: list[Host]) -> None:
    for host in machines:
        run("ip", "-n", host.name, "link", "set", "eth0", "mtu", "1220")


def small_mtu_at_router(machines: list[Host]) -> None:
    """Routes the first two hosts through the third, whose routes to both have a small MTU."""
    one, other, router = machines
    switches = {"ip_forward": 1, "conf/all/send_redirects": 0, "conf/eth0/send_redirects": 0}
    for name, value in switches.items():
        run(*router.prefix, "sh", "-c", f"echo {value} >/proc/sys/net/ipv4/{name}")
    for host, peer in ((one, other), (other, one)):
        to = f"{peer.address}/32"
        run("ip", "-n", host.name, "route", "add", to, "via", router.address)
        run("ip", "-n", router.name, "route", "add", to, "dev", "eth0", "mtu", "lock", "1220")


@pytest.mark.parametrize("reduce_mtu", [small_mtu_at_hosts, small_mtu_at_router])
async def test_nodes_connect_over_a_path_with_an_mtu_of_1220_bytes(
    reduce_mtu: Callable[[list[Host]], None],
) -> None:
    with hosts(3) as machines:
        reduce_mtu(machines)
        async with nodes_on(machines[:2]) as c:
            c[0].join = [c[1]]
            for node in c:
                node.launch()
            for node in c:
                await node.ready()
            await c.settled()
            # Send many QUIC packets of the maximum size in each direction.
            for channel in [await c.key(node) for node in c]:
                for node in c:
                    for _ in range(5):
                        await node.publish_until_acknowledged(channel, "x" * 50_000)
