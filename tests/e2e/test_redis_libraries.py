"""Unmodified libraries that coordinate processes through Redis, on three nodes. All tests share one cluster."""

import asyncio
import contextlib
import json
import pathlib
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import flask
import flask_session
import pytest
import redis
import socketio
from aiohttp import web
from channels_redis.pubsub import RedisPubSubChannelLayer
from django.core.cache.backends.redis import RedisCache
from harness import DEADLINE_S, Cluster, eventually
from harness.js_client import MODULES
from harness.node import free_port
from harness.redis import owner_first, redis_cluster
from harness.subprocesses import run, run_through_fault

# One process runs them all, in this order.
pytestmark = pytest.mark.xdist_group("redis_libraries")

HOST = "127.0.0.1"
NODE = ["node", str(MODULES / "redis_libraries.js")]
PHP = ["php", str(pathlib.Path(__file__).parent / "php" / "redis_libraries.php")]


@pytest.fixture(scope="module")
def nodes() -> Iterator[Cluster]:
    with asyncio.Runner() as runner:
        stack = contextlib.AsyncExitStack()
        # SCAN and FLUSHDB query every slot, which is slow in a test build.
        nodes = runner.run(stack.enter_async_context(redis_cluster(3, more="slots = 256")))
        # The last test kills the first node.
        nodes.nodes = runner.run(owner_first(nodes))
        yield nodes
        runner.run(stack.aclose())


@pytest.fixture
def ports(nodes: Cluster) -> list[int]:
    return [node.redis_port for node in nodes]


def url(port: int, database: int = 0) -> str:
    return f"redis://{HOST}:{port}/{database}"


def clients(ports: list[int], **options: object) -> list[redis.Redis]:
    return [redis.Redis(HOST, port, socket_timeout=DEADLINE_S, **options) for port in ports]


async def subscribed(port: int, channel: str, count: int) -> None:
    """Waits for libraries that subscribe in the background."""
    [client] = clients([port])
    await eventually(lambda: client.pubsub_numsub(channel)[0][1] == count, what=f"{count} in {channel}")


@pytest.mark.parametrize(
    "use",
    [
        "ioredis",
        "node-redis",
        "socket.io",
        "socket.io sharded",
        "graphql-redis-subscriptions",
        "resumable-stream",
        "connect-redis",
        "hocuspocus",
        "redlock",
        "rate-limiter-flexible",
    ],
)
async def test_node_js(ports: list[int], use: str) -> None:
    await run(*NODE, use, *ports)


async def test_php_sessions_with_locking_lose_no_visit(ports: list[int]) -> None:
    counts = await asyncio.gather(*(run(*PHP, "sessions", port) for port in ports))
    assert max(map(int, counts)) == 60


async def test_laravel(ports: list[int]) -> None:
    await run(*PHP, "laravel", *ports)


@pytest.mark.originals
async def test_the_workerman_client(ports: list[int], tmp_path: pathlib.Path) -> None:
    output = await run("php", pathlib.Path(PHP[1]).with_name("workerman_redis.php"), "start", tmp_path, *ports)
    assert '@["workerman:news","42"]' in output


async def test_action_cable(ports: list[int]) -> None:
    output = await run("ruby", pathlib.Path(__file__).parent / "ruby" / "action_cable.rb", *ports[:2])
    confirmation, *messages = output.split()
    assert confirmation == "subscribed"
    # Action Cable runs callbacks on a thread pool, in any order.
    assert sorted(json.loads(message)["number"] for message in messages) == list(range(1, 20, 2))


def test_action_cable_commands_in_resp3(ports: list[int]) -> None:
    listener = redis.Connection(HOST, ports[0], protocol=3, client_name="ActionCable-PID-7", socket_timeout=DEADLINE_S)

    def pushed() -> list:
        return listener.read_response(push_request=True)

    for count, channel in enumerate([b"_action_cable_internal", b"chat_1"], 1):
        listener.send_command("subscribe", channel)
        assert pushed() == [b"subscribe", channel, count]
    clients(ports)[1].publish("chat_1", '{"text":"hi"}')
    assert pushed() == [b"message", b"chat_1", b'{"text":"hi"}']
    listener.send_command("unsubscribe")
    # Action Cable's loop exits when the subscription count is 0.
    assert [pushed()[::2] for _ in range(2)] == [[b"unsubscribe", 1], [b"unsubscribe", 0]]


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_redis_py_lock_is_mutually_exclusive(ports: list[int], protocol: int) -> None:
    spread, count = clients(ports, protocol=protocol), f"py:count:{protocol}"

    def work(worker: int) -> None:
        client = spread[worker % 3]
        for _ in range(5):
            with client.lock("py:lock", timeout=60, sleep=0.005) as lock:
                before = int(client.get(count) or 0)
                assert lock.extend(60)
                client.set(count, before + 1)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert spread[0].get(count) == b"30"
    lost = spread[0].lock("py:lock", timeout=60)
    assert lost.acquire(blocking=False)
    spread[1].set("py:lock", "another holder")
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        lost.release()
    assert spread[2].getdel("py:lock") == b"another holder"


async def test_python_socketio(ports: list[int]) -> None:
    server = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(url(ports[0])))
    app, port, received = web.Application(), free_port(), asyncio.Queue()
    server.attach(app)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, HOST, port).start()
    client = socketio.AsyncClient()
    client.on("n", received.put_nowait)
    await client.connect(f"http://{HOST}:{port}", transports=["websocket"], wait_timeout=DEADLINE_S)
    await subscribed(ports[1], "socketio", 1)
    emitter = socketio.RedisManager(url(ports[1]), write_only=True)
    for n in range(20):
        emitter.emit("n", n, room=client.get_sid())
    assert [await received.get() for _ in range(20)] == list(range(20))
    await client.disconnect()
    await runner.cleanup()


def test_flask_session(ports: list[int]) -> None:
    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    sites = [flask.Flask(__name__) for _ in ports]
    for site, client in zip(sites, clients(ports), strict=True):
        site.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
        flask_session.Session(site)
        site.add_url_rule("/", view_func=visit)
    cookie = ""
    for n in range(6):
        response = sites[n % 3].test_client(use_cookies=False).get("/", headers={"Cookie": cookie})
        cookie = response.headers["Set-Cookie"].split(";")[0]
        assert response.text == str(n + 1)


def test_the_django_cache(ports: list[int]) -> None:
    a, b, c = (RedisCache(url(port, 2), {"OPTIONS": {"socket_timeout": DEADLINE_S}}) for port in ports)
    page = random.Random(1).randbytes(300_000)
    a.set_many({"page": page, "n": 1, "list": [1, 2]}, timeout=600)
    assert b.get_many(["page", "list", "none"]) == {"page": page, "list": [1, 2]}
    assert [c.add("n", 7), c.add("new", 7), b.incr("n", 4), a.decr("n")] == [False, True, 5, 4]
    assert [b.touch("n", None), b.touch("none"), c.delete("list"), a.has_key("list")] == [True, False, True, False]
    c.clear()
    assert a.get_many(["page", "n", "new"]) == {}


async def test_the_pub_sub_layer_of_django_channels(ports: list[int]) -> None:
    layers = [RedisPubSubChannelLayer(hosts=[url(port)]) for port in ports]
    names = [await layer.new_channel() for layer in layers]
    for layer, name in zip(layers, names, strict=True):
        await layer.group_add("room", name)
    await subscribed(ports[0], "asgi__group__room", 3)
    await layers[0].group_send("room", {"type": "all"})
    await layers[0].send(names[2], {"type": "one", "bytes": b"\0\xff"})
    for layer, name in zip(layers, names, strict=True):
        assert await layer.receive(name) == {"type": "all"}
    assert await layers[2].receive(names[2]) == {"type": "one", "bytes": b"\0\xff"}
    for layer in layers:
        await layer.flush()


async def test_libraries_fail_over_to_another_node_and_lose_no_value_after_a_kill(
    nodes: Cluster, ports: list[int]
) -> None:
    """Must run last, because it kills a node of the shared cluster."""
    sentinel = redis.Sentinel(
        [(HOST, port) for port in ports], socket_timeout=DEADLINE_S, sentinel_kwargs={"retry": None}
    )
    found = sentinel.master_for("mymaster")
    assert sentinel.discover_master("mymaster") == (HOST, ports[0])
    lock = found.lock("kill:lock", timeout=600)
    assert lock.acquire(blocking=False)
    found.mset({f"kill:{n}": n for n in range(50)})
    # The killed node owns these counters. The other nodes increment them, by command and by script.
    counters, stop = [f"kill:count:{n}" for n in range(12)], False
    others = clients(ports[1:], retry=None)
    script = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n"

    def count(worker: int) -> list[tuple[str, int]]:
        client, got, last = others[worker % 2], [], False
        while not last:
            last = stop
            got += [(key, client.incr(key) if worker < 4 else client.eval(script, 1, key)) for key in counters]
        return got

    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(count, worker) for worker in range(8)]
        try:
            await run_through_fault(nodes[0].kill, [*NODE, "ioredis by sentinel", *ports])
        finally:
            stop = True
    got = [pair for worker in workers for pair in worker.result()]
    for key in counters:
        numbers = sorted(number for counter, number in got if counter == key)
        assert numbers == list(range(1, int(others[0].get(key)) + 1)), key
    assert found.mget([f"kill:{n}" for n in range(50)]) == [b"%d" % n for n in range(50)]
    assert not others[1].lock("kill:lock").acquire(blocking=False)
    lock.release()
    assert others[1].lock("kill:lock").acquire(blocking=False)
