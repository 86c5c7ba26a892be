"""The sockets for application processes outlive a node's process: after SIGUSR2, and under a mock of systemd."""

import asyncio
import contextlib
import fcntl
import os
import pathlib
import signal
import socket
import subprocess

import pytest
from harness import assert_timing, cluster, eventually
from harness.gatewayworker import CALLER, COUNT, SECRET, SEND_TO_ONE, Browser, Worker, frame, gateways
from harness.node import BINARY, Node, clean_environment, free_port
from harness.redis import RedisClient, RedisError, redis_cluster, request
from harness.restarts import long_lived_client, restart_in_place
from harness.waiting import DEADLINE_S
from harness.workerman import apps, frames


def workerman_ports() -> list[str]:
    return [f"--set=workerman.{name}_listen={free_port()}" for name in ("channel", "global_data")]


@pytest.mark.has_timing
async def test_phpredis_fails_no_request_in_a_rolling_upgrade(tmp_path: pathlib.Path) -> None:
    async with cluster(3, start=False, peers=True, args=["--set=partition=majority"]) as c:
        addresses = [("127.0.0.1", free_port()), ("127.0.0.1", free_port()), (str(tmp_path / "redis"), 0)]
        for node, (host, port) in zip(c, addresses, strict=True):
            node.args.append(f"--set=redis.listen={port or 'unix:' + host}")
            node.launch()
        await c.wait_healthy()
        async with contextlib.AsyncExitStack() as stack:
            clients = (long_lived_client(*address, f"counter:{address}") for address in addresses)
            outcomes = [await stack.enter_async_context(client) for client in clients]
            for node in c:
                await restart_in_place(node)
        assert [outcome.errors for outcome in outcomes] == [[], [], []]
        assert all("sockets.inherited listeners=1 connections=1" in node.log for node in c)
        assert_timing(all(outcome.longest_ms < 1000 for outcome in outcomes), outcomes)


async def test_a_redis_connection_keeps_its_state_and_its_subscriptions() -> None:
    async with redis_cluster(2, peers=True, args=["--set=redis.password=sesame"]) as c:
        ports = [c[0].redis_port] * 5 + [c[1].redis_port]
        client, stale, blocked, subscriber, stranger, remote = [await RedisClient.connect(port) for port in ports]
        for each in (stale, blocked, subscriber, remote):
            await each("AUTH", "sesame")
        await client("HELLO", 3, "AUTH", "default", "sesame", "SETNAME", "shop")
        await client.pipeline([["SELECT", 2], ["SET", "a", 1], ["WATCH", "a"], ["MULTI"], ["INCR", "a"]])
        await stale.pipeline([["WATCH", "b"], ["MULTI"], ["SET", "b", "stale"]])
        await subscriber("SUBSCRIBE", "news")
        blocked.send([["BLPOP", "jobs", 0]])
        unfinished = request("GET", "a")
        client.writer.write(unfinished[:-4])

        restart, count = asyncio.create_task(restart_in_place(c[0])), 0
        while not restart.done():
            await remote("PUBLISH", "news", count)
            count += 1
        await restart
        assert [await subscriber.next() for _ in range(count)] == [[b"message", b"news", b"%d" % n] for n in range(count)]

        client.writer.write(unfinished[-4:])
        assert (await client.next(), await client("EXEC")) == ("QUEUED", [2, b"2"])
        client.send([["GET", "absent"]])
        assert (await client.frames(1))[0].raw == b"_\r\n"
        assert await client("CLIENT", "GETNAME") == b"shop"
        await remote("SET", "b", "newer")
        assert await stale("EXEC") is None
        assert (await blocked.next(), await blocked("PING")) == (None, "PONG")
        assert await stranger("GET", "a") == RedisError("NOAUTH Authentication required.")


async def test_workermans_clients_keep_their_queues_and_their_subscriptions() -> None:
    async with cluster(2, start=False, peers=True) as c:
        for node in c:
            node.args += workerman_ports()
            node.launch()
        await c.wait_healthy()
        async with apps(*c) as (local, remote), frames(c[0], "channel") as subscriber:
            subscriber.send({"type": "subscribe", "channels": ["news"]}, {"type": "publish", "channels": ["news"]})
            assert await subscriber.next()
            await local.run("Client::watch('jobs', 'emit'); $g->n = 1;")
            await remote.run("Client::enqueue('jobs', 'before');")
            await eventually(lambda: local.emitted == ["before"])
            await restart_in_place(c[0])
            await remote.run("Client::publish('news', 'after');")
            assert b"after" in await subscriber.next()
            assert await local.run("return $g->increment('n');") == 2
            await remote.run("Client::enqueue('jobs', 'after');")
            await eventually(lambda: local.emitted == ["before", "after"])


async def test_a_gateway_client_that_connects_during_a_restart_is_served() -> None:
    async with gateways(1) as c:
        (node,), refused = c, []

        async def connect_repeatedly() -> None:
            while True:
                try:
                    socket.create_connection(("127.0.0.1", node.php_workers)).close()
                except OSError as error:
                    refused.append(error)
                await asyncio.sleep(0.005)

        connecting = asyncio.create_task(connect_repeatedly())
        await restart_in_place(node)
        connecting.cancel()
        assert not refused
        reader, writer = await asyncio.open_connection("127.0.0.1", node.php_workers)
        writer.write(frame(CALLER, body=f'{{"secret_key":"{SECRET}"}}') + frame(COUNT))
        assert await reader.read(1)
        writer.close()


async def test_a_worker_reaches_clients_of_other_nodes_through_a_restart() -> None:
    async with (
        gateways(2, one_address=True, peers=True) as c,
        Worker.connect(c[0].php_workers, 1, [c[0].php_workers]) as worker,
        asyncio.timeout(DEADLINE_S),
    ):
        page = await Browser.dial(c[1].php_clients)
        _, client = await worker.clients.get()

        restart, count = asyncio.create_task(restart_in_place(c[0])), 0
        while not restart.done():
            worker.gateways[0].write(frame(SEND_TO_ONE, client, body=str(count)))
            assert await page.next() == str(count)
            count += 1
        await restart

        page.send("echo")
        assert await page.next() == "echo"
        page.close()


async def test_a_node_keeps_running_if_its_next_process_would_not_start(tmp_path: pathlib.Path) -> None:
    binary = tmp_path / "orbweb"
    binary.symlink_to(BINARY)
    async with redis_cluster(1, mesh=False, binary=binary) as (node,):
        client, valid = await RedisClient.connect(node.redis_port), node.config_path.read_text()
        await client("SET", "k", "kept")
        node.config_path.write_text("no_such_key = 1\n" + valid)
        node.process.send_signal(signal.SIGUSR2)
        await node.wait_for_log("node.not_restarted", "no_such_key")
        node.config_path.write_text(valid)
        binary.unlink()
        node.process.send_signal(signal.SIGUSR2)
        await node.wait_for_log("cannot run")
        assert await client("GET", "k") == b"kept" and "node.leaving" not in node.log


async def test_a_stop_signal_during_a_restart_stops_the_node() -> None:
    async with redis_cluster(2, peers=True, args=["--set=drain_notice=2s"]) as c:
        client = await RedisClient.connect(c[0].redis_port)
        c[0].process.send_signal(signal.SIGUSR2)
        await c[0].wait_for_log("node.leaving")
        c[0].terminate()
        assert (await c[0].exit_code(), await client.read_to_end()) == (0, b"")


class DescriptorStore:
    """A mock of systemd that stores descriptors as it does, and passes them to the next process."""

    def __init__(self, node: Node) -> None:
        self.node, self.stored = node, []
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(node.directory / "notify"))
        self.socket.setblocking(False)
        asyncio.get_running_loop().add_reader(self.socket, self.receive)

    def receive(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                message, descriptors, _, _ = socket.recv_fds(self.socket, 4096, 16)
                fields = dict(line.split("=", 1) for line in message.decode().splitlines())
                if "FDSTOREREMOVE" in fields:
                    self.remove(fields["FDNAME"])
                for descriptor in descriptors:
                    if any(os.path.sameopenfile(descriptor, stored) for _, stored in self.stored):
                        os.close(descriptor)
                    else:
                        self.stored.append((fields["FDNAME"], descriptor))

    def remove(self, name: str) -> None:
        for entry in [entry for entry in self.stored if entry[0] == name]:
            self.stored.remove(entry)
            os.close(entry[1])

    def launch(self) -> None:
        self.receive()
        first, node = 900, self.node
        copies = [fcntl.fcntl(descriptor, fcntl.F_DUPFD, first) for _, descriptor in self.stored]
        names = ":".join(name for name, _ in self.stored)
        variables = {"LISTEN_FDS": str(len(copies)), "LISTEN_FDS_FIRST_FD": str(first), "LISTEN_FDNAMES": names}
        variables |= clean_environment() | node.storage_settings() | {"NOTIFY_SOCKET": self.socket.getsockname()}
        node.starts += 1
        with node.log_path.open("wb") as log:
            node.process = subprocess.Popen(node.command(), stdout=log, stderr=log, env=variables, pass_fds=copies)
        for copy in copies:
            os.close(copy)

    async def start(self) -> None:
        self.launch()
        await self.node.ready()
        await eventually(lambda: {name for name, _ in self.stored} == {"orbweb-listener"})

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self.socket)
        self.socket.close()
        for name in ("orbweb-listener", "orbweb-connections"):
            self.remove(name)


async def test_systemd_keeps_connections_in_a_restart_and_listeners_in_a_crash() -> None:
    port = free_port()
    async with cluster(1, start=False, mesh=False, args=[f"--set=redis.listen={port}"]) as (node,):
        with contextlib.closing(DescriptorStore(node)) as systemd:
            await systemd.start()
            client = await RedisClient.connect(port)
            await client("SELECT", 5)
            node.terminate()
            assert await node.exit_code() == 0
            client.send([["CLIENT", "INFO"]])
            await systemd.start()
            assert b" db=5 " in await client.next()

            node.kill()
            client = await RedisClient.connect(port)
            client.send([["PING"]])
            await systemd.start()
            assert await client.next() == "PONG"

            # The same port on another address would collide with the stored socket.
            node.kill()
            node.args = [f"--set=redis.listen=[::ffff:127.0.0.1]:{port}"]
            await systemd.start()
            assert await (await RedisClient.connect(port))("PING") == "PONG"


async def test_global_data_never_answers_after_its_client_has_given_up() -> None:
    async with cluster(1, start=False, mesh=False, args=workerman_ports()) as (node,):
        with contextlib.closing(DescriptorStore(node)) as systemd:
            await systemd.start()
            for away_s, expected in [(0, b"N;"), (5, None)]:
                await node.wait_for_log("protocol=global_data")
                node.kill()
                async with frames(node, "global_data") as client:
                    client.send({"cmd": "get", "key": "k"})
                    # The sockets record when they were last served. A future time makes a slow start harmless.
                    for _, descriptor in systemd.stored:
                        served_at = os.stat(descriptor).st_mtime + (-away_s or 60)
                        os.utime(descriptor, (served_at, served_at))
                    await systemd.start()
                    assert await client.next() == expected


async def test_systemd_gives_up_the_sockets_before_a_release_that_cannot_take_them(tmp_path: pathlib.Path) -> None:
    binary, port = tmp_path / "orbweb", free_port()
    binary.symlink_to(BINARY)
    async with cluster(1, start=False, mesh=False, binary=binary, args=[f"--set=redis.listen={port}"]) as (node,):
        with contextlib.closing(DescriptorStore(node)) as systemd:
            await systemd.start()
            binary.unlink()
            binary.symlink_to("/bin/false")
            node.terminate()
            assert await node.exit_code() == 0
            systemd.receive()
            assert systemd.stored == []
