"""Simulates Kubernetes for the nodes of docs/deploy/kubernetes/orbweb.yaml.

Each pod has its own address, and a DNS server lists the pods under their service's name. A pod's command and
environment are read from the manifests.
"""

import asyncio
import contextlib
import json
import pathlib
import subprocess
from collections.abc import AsyncIterator
from typing import Any, cast

import yaml

from .cluster import Cluster
from .hosts import SUBNET, Host, run
from .node import Node, orbweb
from .programs import program
from .settings import API_KEY, TOKEN_SECRET

MANIFESTS = pathlib.Path(__file__).parents[3] / "docs" / "deploy" / "kubernetes" / "orbweb.yaml"
DOMAIN = "default.svc.cluster.local"
SERVER = f"{SUBNET}.254"
RESOLVER = f"nameserver {SERVER}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"
# The DNS record type for an IPv4 address, and the response code NXDOMAIN.
A, NO_SUCH_NAME = 1, 3


class DnsServer(asyncio.DatagramProtocol):
    """The cluster's DNS server. It has one headless service, whose name resolves to all its pods."""

    def __init__(self, service: str) -> None:
        self._service = service
        # Name of a pod → its address.
        self.pods: dict[str, str] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, query: bytes, requester: tuple[str, int]) -> None:
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        kind = int.from_bytes(query[end + 1 : end + 3])
        is_service = ".".join(labels) == f"{self._service}.{DOMAIN}"
        found = list(self.pods.values()) if is_service else []
        flags = 0x8580 | (0 if found else NO_SUCH_NAME)
        found = found if kind == A else []
        header = b"".join(n.to_bytes(2) for n in (flags, 1, len(found), 0, 0))
        # The name is a pointer to the query's name, at offset 12. The TTL is one second.
        record = b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x01\x00\x04"
        responses = b"".join(record + bytes(map(int, address.split("."))) for address in found)
        self._transport.sendto(query[:2] + header + query[12 : end + 5] + responses, requester)


class Kubernetes:
    """Starts pods of the StatefulSet."""

    def __init__(self, nodes: Cluster, dns: DnsServer, objects: list[dict[str, Any]]) -> None:
        self.dns = dns
        self._nodes = nodes
        self._secrets = {
            "ORBWEB_SECRET": orbweb("secret").stdout.strip(),
            "ORBWEB_TOKEN_HMAC_SECRET": TOKEN_SECRET,
            "ORBWEB_API_KEYS": API_KEY,
        }
        self._config: dict[str, str] = only(objects, "ConfigMap")["data"]
        for name, text in self._config.items():
            (nodes.directory / name).write_text(text)
        self._container = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]

    def pod(self, number: int, host: Host) -> Node:
        """Creates a pod without starting it."""
        name = f"orbweb-{number}"
        variables = {**self._secrets, **{item["name"]: self._value(item, name) for item in self._container["env"]}}
        settings = [f"{key}={value}" for key, value in variables.items()]
        node = self._nodes.node(name, host=host.address, prefix=[*host.prefix, "env", *settings])
        node.full_args = self._container["args"]
        ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        node.port = ports["http"]
        node.mesh_port = int(variables["ORBWEB_MESH_LISTEN"].rpartition(":")[2])
        return node

    def _value(self, item: dict[str, Any], pod: str) -> str:
        if "valueFrom" in item:
            if reference := item["valueFrom"].get("configMapKeyRef"):
                return self._config[reference["key"]]
            if item["valueFrom"] == {"fieldRef": {"fieldPath": "spec.nodeName"}}:
                return f"host-of-{pod}"
            assert item["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
            return pod
        if item["name"] in ("ORBWEB_DATA_DIR", "STATE_DIRECTORY"):
            # The volume of a pod outlives it.
            return str(self._nodes.directory / f"{pod}.volume")
        mounted = self._container["volumeMounts"][0]["mountPath"]
        return item["value"].replace(mounted, str(self._nodes.directory))


def helm(*args: str, values: dict[str, Any] | None = None) -> str:
    path = program("helm")
    assert path, "there is no helm: install micromamba, and run .ci/test setup"
    args = (*args, "--values", "-") if values else args
    done = subprocess.run([path, *args], input=json.dumps(values), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def only(objects: list[dict[str, Any]], kind: str, name: str | None = None) -> dict[str, Any]:
    """The only object of this kind, or of this kind and name."""
    [found] = [each for each in objects if each["kind"] == kind and name in (None, each["metadata"]["name"])]
    return found


@contextlib.asynccontextmanager
async def kubernetes(nodes: Cluster) -> AsyncIterator[Kubernetes]:
    """Runs the DNS server as the resolver of this process and its children. Needs `hosts`."""
    objects = list(yaml.safe_load_all(MANIFESTS.read_text()))
    service = only(objects, "StatefulSet")["spec"]["serviceName"]
    assert only(objects, "Service", service)["spec"]["publishNotReadyAddresses"] is True
    resolver = nodes.directory / "resolv.conf"
    resolver.write_text(RESOLVER)
    loop = asyncio.get_running_loop()
    transport, dns = await loop.create_datagram_endpoint(lambda: DnsServer(service), local_addr=(SERVER, 53))
    # This affects only the `hosts` tests, which have their own mount namespace.
    run("mount", "--bind", str(resolver), "/etc/resolv.conf")
    try:
        yield Kubernetes(nodes, dns, objects)
    finally:
        run("umount", "/etc/resolv.conf")
        transport.close()
