"""Simulated hosts on a switch: network namespaces with one address each.

The tests run in their own network namespace (`.ci/test hosts` creates it with `unshare`). So they don't touch the
machine's network, and the kernel removes everything when they exit.
"""

import contextlib
import os
import subprocess

SUBNET = "10.77.0"
MARK = "ORBWEB_OWN_NETWORK"


def run(*args):
    done = subprocess.run(args, capture_output=True, text=True)
    assert done.returncode == 0, f"{' '.join(args)}: {done.stderr}"
    return done.stdout


class Host:
    """One host. `prefix` is the command prefix that runs a command on it."""

    def __init__(self, number):
        self.name = f"host{number}"
        self.port = f"port{number}"
        self.address = f"{SUBNET}.{number}"
        self.prefix = ["ip", "netns", "exec", self.name]
        run("ip", "netns", "add", self.name)
        run(
            "ip",
            "link",
            "add",
            self.port,
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            self.name,
        )
        run("ip", "link", "set", self.port, "master", "switch", "up")
        run("ip", "-n", self.name, "address", "add", f"{self.address}/24", "dev", "eth0")
        run("ip", "-n", self.name, "link", "set", "eth0", "up")
        run("ip", "-n", self.name, "link", "set", "lo", "up")

    def unplug(self):
        """Disconnects the host from the network, in both directions."""
        run("ip", "link", "set", self.port, "down")

    def plug(self):
        run("ip", "link", "set", self.port, "up")

    def cut_peers(self, *others, inbound=True, outbound=True):
        """Drops UDP from (`inbound`) and to (`outbound`) the given hosts, or all hosts if none is given.
        TCP is unaffected."""
        run(*self.prefix, "nft", "add table inet cut")
        modes = [("input", "saddr")] * inbound + [("output", "daddr")] * outbound
        for chain, side in modes:
            hook = f"{{ type filter hook {chain} priority 0 ; }}"
            run(*self.prefix, "nft", f"add chain inet cut {chain} {hook}")
            for address in [other.address for other in others] or [f"{SUBNET}.0/24"]:
                run(
                    *self.prefix,
                    "nft",
                    f"add rule inet cut {chain} ip {side} {address} meta l4proto udp drop",
                )

    def cut_machines(self, *others):
        """Drops all traffic from and to the given hosts, until `heal_peers`. The tests still reach this host."""
        run(*self.prefix, "nft", "add table inet cut")
        listed = ", ".join(other.address for other in others)
        for chain, side in (("input", "saddr"), ("output", "daddr")):
            run(*self.prefix, "nft", f"add chain inet cut {chain} {{ type filter hook {chain} priority 0 ; }}")
            run(*self.prefix, "nft", f"add rule inet cut {chain} ip {side} {{ {listed} }} drop")

    def block_unsolicited_udp(self):
        """Drops unsolicited inbound UDP, like a stateful firewall. Replies still arrive."""
        run(*self.prefix, "nft", "add table inet answers")
        hook = "{ type filter hook input priority 0 ; }"
        run(*self.prefix, "nft", f"add chain inet answers input {hook}")
        run(*self.prefix, "nft", "add rule inet answers input meta l4proto udp ct state new drop")

    def block_tcp(self, *ports):
        """Drops TCP to and from these ports, on any host. UDP is unaffected."""
        listed = ", ".join(map(str, ports))
        run(*self.prefix, "nft", "add table inet block")
        hook = "{ type filter hook input priority 0 ; }"
        run(*self.prefix, "nft", f"add chain inet block input {hook}")
        for side in ("dport", "sport"):
            run(*self.prefix, "nft", f"add rule inet block input tcp {side} {{ {listed} }} drop")

    def heal_peers(self):
        run(*self.prefix, "nft", "delete table inet cut")

    def remove(self):
        run("ip", "link", "delete", self.port)
        run("ip", "netns", "delete", self.name)


@contextlib.contextmanager
def hosts(number):
    """Creates `number` hosts on one switch, to which this process is also attached."""
    assert os.environ.get(MARK) == "1", "run these by `.ci/test hosts`, as root"
    run("ip", "link", "add", "switch", "type", "bridge")
    try:
        run("ip", "address", "add", f"{SUBNET}.254/24", "dev", "switch")
        run("ip", "link", "set", "switch", "up")
        with contextlib.ExitStack() as stack:
            machines = []
            for n in range(1, number + 1):
                machines.append(Host(n))
                stack.callback(machines[-1].remove)
            yield machines
    finally:
        run("ip", "link", "delete", "switch")
