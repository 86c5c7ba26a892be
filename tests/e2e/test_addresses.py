"""Nodes on separate hosts detect the address that they must advertise to their peers."""

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence

import pytest
from harness import cluster, eventually
from harness.cluster import Cluster
from harness.hosts import Host, hosts, run

pytestmark = pytest.mark.hosts

# Bind-mounts a file over /etc/hosts, only for the command that follows.
WITH_NAMES = ["sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"']


@contextlib.asynccontextmanager
async def nodes_on(
    machines: Sequence[Host],
    addresses: Sequence[str],
    names: Callable[[Host], str],
    listen: str,
    advertise: Sequence[str] = (),
) -> AsyncIterator[tuple[Cluster, int]]:
    """Starts a node on each host, with all nodes as seeds, including itself. `names` returns the content of a host's
    /etc/hosts; `advertise` has the host names to advertise."""
    async with cluster(0) as c:
        for host, address in zip(machines, addresses, strict=True):
            path = c.directory / f"{host.name}.hosts"
            path.write_text(names(host))
            prefix = [*host.prefix, *WITH_NAMES, str(path)]
            c.node(host.name, host=address, prefix=prefix, mesh=False)
        port = c[0].mesh_port
        for number, node in enumerate(c):
            node.args = ["--secret-file", str(c.secret), "--mesh-listen", f"{listen}:{port}"]
            for host in advertise[number : number + 1]:
                node.args += ["--mesh-advertise", f"{host}:{port}"]
            for seed in advertise or addresses:
                node.args += ["--join", f"{seed}:{port}"]
            node.launch()
        yield c, port


async def advertised(c: Cluster) -> dict[str, str]:
    """Maps each node's name to its advertised address."""
    for node in c:
        await node.ready()
    await c.settled()
    return {name: node["link_address"] for name, node in (await c[0].members()).items()}


async def test_hosts_whose_name_resolves_to_loopback_advertise_their_real_address():
    with hosts(2) as machines:

        def as_debian(host: Host) -> str:
            others = [f"{other.address} {other.name}" for other in machines if other is not host]
            return "\n".join(["127.0.0.1 localhost", f"127.0.1.1 {host.name}", *others, ""])

        addresses = [host.address for host in machines]
        names = [host.name for host in machines]
        async with nodes_on(machines, addresses, as_debian, "0.0.0.0", names) as (c, port):
            assert await advertised(c) == {host.name: f"{host.address}:{port}" for host in machines}


async def test_ipv6_only_hosts_form_a_cluster():
    with hosts(2) as machines:
        run("ip", "address", "add", "fd77::fe/64", "dev", "switch", "nodad")
        addresses = []
        for number, host in enumerate(machines, 1):
            run("ip", "-n", host.name, "-4", "address", "flush", "dev", "eth0")
            address = f"fd77::{number}"
            run("ip", "-n", host.name, "address", "add", f"{address}/64", "dev", "eth0", "nodad")
            addresses.append(f"[{address}]")
        async with nodes_on(machines, addresses, lambda _: "::1 localhost\n", "[::]") as (c, port):
            expected = {host.name: f"{address}:{port}" for host, address in zip(machines, addresses, strict=True)}
            assert await advertised(c) == expected


async def test_a_first_node_without_a_default_route_advertises_its_real_address():
    with hosts(2) as machines:
        async with cluster(0) as c:
            for host in machines:
                c.node(host.name, host=host.address, prefix=host.prefix, mesh=False)
            port = c[0].mesh_port
            for node in c:
                node.args = ["--secret-file", str(c.secret), "--mesh-listen", f"0.0.0.0:{port}"]
            c[1].args += ["--join", f"{machines[0].address}:{port}"]
            for node in c:
                node.launch()
            assert await advertised(c) == {host.name: f"{host.address}:{port}" for host in machines}


async def test_a_node_is_live_but_not_ready_until_its_name_resolves():
    with hosts(1) as [host]:
        unknown = "127.0.0.1 localhost\n"
        async with nodes_on([host], [host.address], lambda _: unknown, "0.0.0.0", ["late"]) as (c, port):

            async def is_healthy() -> bool:
                return await c[0].get_status_code("/healthz") == 200

            await eventually(is_healthy, 10, "the node says that it lives")
            assert await c[0].get_status_code("/readyz") == 503
            assert "mesh_advertise.unresolved" in c[0].log
            with (c.directory / f"{host.name}.hosts").open("a") as names:
                names.write(f"{host.address} late\n")
            assert await advertised(c) == {host.name: f"{host.address}:{port}"}
