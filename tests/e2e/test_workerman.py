"""PHP processes use nodes in place of the servers of Workerman's Channel and GlobalData."""

import asyncio
import json
import signal
import struct
from collections.abc import Callable
from pathlib import Path

import pytest
from harness import API_KEY, cluster, eventually
from harness.node import orbweb
from harness.workerman import PORTS, App, PhpError, apps, frames, serialized

# Values whose encoding depends on their position in a frame, and other edge cases.
VALUES = r"""
    $object = (object) ['n' => 1];
    $circle = new stdClass; $circle->self = $circle;
    $list = ['a' => 1]; $list['b'] = &$list['a'];
    if (!class_exists('Old')) {
        enum Suit { case Hearts; }
        class Old implements Serializable {
            public $all;
            function serialize() { return serialize($this->all); }
            function unserialize($text) { $this->all = unserialize($text); }
        }
    }
    $old = new Old; $old->all = [1, 2, 3, $object, $object];
    $values = [0, -7, PHP_INT_MIN, '7', 1.0, false, '', "\0\";r:1;", [], [$object, $object], $circle, $list, [$old, $object],
        new ArrayObject([$object, $object]), Suit::Hearts, str_repeat('x', 300_000), str_repeat('y', 300_000)];
"""


async def until(check: Callable[[], bool], what: str) -> None:
    await eventually(check, what=what)


async def listen(app: App, *channels: str) -> None:
    """Subscribes, and returns when all nodes know it: the process receives its own event only after that."""
    for channel in channels:
        await app.run(f"Client::on('{channel}', fn ($data) => emit($data));")
    await app.run("Client::on($own = 'own' . getmypid(), fn () => emit('listens')); Client::publish($own, 1);")
    await until(lambda: app.emitted == ["listens"], "the own event")
    app.emitted.clear()


def delivery(kind: str, channel: str | int, data: str | int) -> bytes:
    return serialized({"type": kind, "channel": channel, "data": data})


async def test_variables_behave_as_in_php():
    async with cluster(1, args=PORTS) as c, apps(c[0]) as [app]:
        wrong = await app.run(
            VALUES
            + """
            $wrong = [];
            foreach ($values as $at => $value) {
                $g->v = $value;
                $is_same = serialize($g->v) === serialize($value);
                $swaps = !$g->cas('v', 'other', 1) && $g->cas('v', $value, [$value]) && $g->cas('v', [$value], null);
                if (!$is_same || !$swaps || isset($g->v)) $wrong[] = $at;
            }
            return $wrong;"""
        )
        assert wrong == []
        steps = """return [$g->increment('n'), $g->cas('n', null, 1), $g->cas('n', null, 2), $g->cas('n', '1', 2),
            $g->add('n', 3), $g->add(123, 5), $g->{'123'}, $g->add('z', null), $g->add('z', 1)];"""
        assert await app.run(steps) == [False, True, False, False, False, True, 5, True, True]
        assert await app.run("unset($g->n, $g->never); return isset($g->n);") is False
        # PHP's own arithmetic is the reference for sums.
        sums = """
            mt_srand(1);
            $all = [0, 41, PHP_INT_MAX, PHP_INT_MIN, '41', ' 7', '7 ', '1.5', '1e2', '.5', '5.', '-0', '007', '9223372036854775808',
                0.1, -0.0, 1e15, 1e16, 1e17, 1e-4, 1e-5, 1e308, INF];
            for ($n = 0; $n < 150; $n++) $all[] = mt_rand(-999999, 999999) * 10 ** mt_rand(-30, 30);
            $wrong = [];
            foreach ([...$all, 'abc', '0x1', '1e', '', 'INF', true, [1]] as $value) {
                foreach ([1, $all[mt_rand(0, count($all) - 1)]] as $step) {
                    $g->n = $value;
                    $sum = serialize((is_numeric($value) ? $value : 0) + $step);
                    if (serialize($g->increment('n', $step)) !== $sum || !$g->cas('n', unserialize($sum), 0)) {
                        $wrong[] = serialize([$value, $step]);
                    }
                }
            }
            return $wrong;"""
        assert await app.run(sums) == []


async def test_bad_frames_close_at_most_their_own_connection():
    async with cluster(1, args=PORTS) as c:
        get = {"cmd": "get", "key": "n"}
        for bad, response in [
            (b"", serialized("bad request")),
            ({"cmd": "get"}, serialized("bad request")),
            ({"cmd": "increment", "key": "n", "step": "x"}, serialized("bad request")),
            ({"cmd": "expire", "key": "n"}, serialized("bad cmd expire")),
            ({"cmd": "get", "key": "n" * 20_000}, None),
        ]:
            async with frames(c[0], "global_data") as client:
                client.send(b"ping", {"cmd": "set", "key": "n", "value": 5}, b"ping", get, bad, get)
                assert [await client.next() for _ in range(4)] == [b"b:1;", b"i:5;", response, None]
        async with frames(c[0], "channel") as client:
            publish = {"type": "publish", "channels": ["7"]}
            client.send(*({"type": "subscribe", "channels": [name]} for name in ("7", 7, "gone")))
            client.send(b"", b"noise", {"type": "other"}, {"type": "publish"}, publish | {"data": b"i:x;"})
            # An event that is in flight when the client unsubscribes must not be delivered.
            left = {"type": "unsubscribe", "channels": ["gone"]}
            client.send({"type": "publish", "channels": ["gone"], "data": 0}, left, publish | {"data": 1})
            client.send({"type": "publish", "channels": [7], "data": 2})
            assert [await client.next(), await client.next()] == [delivery("event", "7", 1), delivery("event", 7, 2)]
            client.writer.write(struct.pack(">I", (10 << 20) + 1))
            assert await client.next() is None
        await c[0].wait_for_log("GlobalData has no command `expire`", "at most 16384", "10485761 bytes")
        assert await c[0].counter("orbweb_port_refusals_total", protocol="channel", reason="bad_request") == 4


async def test_values_and_jobs_survive_a_node_failure():
    async with cluster(3, args=PORTS) as c, apps(*(c[n % 3] for n in range(8))) as all_apps:
        await c.wait_healthy()
        adds = '$won = []; for ($n = 0; $n < 30; $n++) if ($g->add("lock$n", getmypid())) $won[] = $n; return $won;'
        won = await asyncio.gather(*(app.run(adds) for app in all_apps))
        assert sorted(n for own in won for n in own) == list(range(30)), "each lock has one winner"
        first = all_apps[0]
        await first.run('for ($n = 0; $n < 6; $n++) $g->{"count$n"} = 0; $g->float = 0.5; $g->list = [];')
        counts = """
            for ($n = 0; $n < 5; $n++) {
                $g->increment('float');
                do { $old = $g->list; } while (!$g->cas('list', $old, [...$old, $n]));
            }"""
        await asyncio.gather(*(app.run(counts) for app in all_apps))
        # The node closes its side of a connection when all jobs are in their queues.
        async with frames(c[2], "channel") as sender:
            queues = [f"jobs{n}" for n in range(6)]
            sender.send(*({"type": "enqueue", "channels": queues, "data": n} for n in range(10)))
            sender.writer.write_eof()
            assert await sender.next() is None
        await c.wait_healthy()

        # Eight processes on the other two nodes increment counters while the third node dies.
        async with apps(c[0], c[1]) as more:
            counters = [app for n, app in enumerate(all_apps) if n % 3 != 2] + more
            count = 'for ($n = 0; $n < 60; $n++) emit([$n % 6, $g->increment("count" . $n % 6)]);'
            counting = asyncio.gather(*(app.run(count) for app in counters))
            await until(lambda: len(first.emitted) >= 6, "the counting has begun")
            c[2].kill()
            await counting
            sums = sorted(emitted for app in counters for emitted in app.emitted)
            assert sums == [[key, total] for key in range(6) for total in range(1, 81)]

        kept = 'for ($n = 0; $n < 30; $n++) if (!$g->{"lock$n"}) return $n; return [$g->float, count($g->list)];'
        assert await all_apps[1].run(kept) == [40.5, 40]
        first.emitted.clear()
        for queue in queues:
            await first.run(f"Client::watch('{queue}', fn ($job) => emit(['{queue}', $job]));")
        await until(lambda: len(first.emitted) >= 60, "all jobs")
        assert sorted(first.emitted, key=lambda job: job[0]) == [[queue, n] for queue in queues for n in range(10)]


async def test_events_and_jobs_reach_processes_on_all_nodes():
    async with cluster(3, args=PORTS) as c, apps(*c) as all_apps:
        for app in all_apps:
            await listen(app, "a", "b")
        sender = all_apps[0]
        await sender.run("for ($n = 0; $n < 500; $n++) Client::publish($n % 3 ? 'a' : 'b', $n);")
        await until(lambda: all(len(app.emitted) >= 500 for app in all_apps), "all events")
        assert [app.emitted for app in all_apps] == [list(range(500))] * 3

        def emitted() -> list[int]:
            return sorted(it for app in all_apps for it in app.emitted)

        def forget():
            for app in all_apps:
                app.emitted.clear()

        forget()
        async with frames(c[1], "channel") as client:
            client.send(*({"type": "publishLoop", "channels": ["a"], "data": n} for n in range(30)))
        await until(lambda: emitted() == list(range(30)), "each event at one process")
        assert [len(app.emitted) for app in all_apps] == [10] * 3

        forget()
        await all_apps[2].run(VALUES + "Client::on('v', fn ($value) => emit(md5(serialize($value))));")
        await listen(all_apps[2])
        publish = "foreach ($values as $it) { Client::publish(['x', 'y', 'v'], $it); $sums[] = md5(serialize($it)); }"
        sums = await sender.run(VALUES + publish + "return $sums;")
        await until(lambda: len(all_apps[2].emitted) >= len(sums), "all values")
        assert all_apps[2].emitted == sums

        # A script sends jobs and exits at once.
        forget()
        for app in all_apps:
            await app.run("Client::watch('jobs', fn ($job) => emit($job));")
        async with apps(c[1], is_script=True) as [script]:
            await script.run("for ($n = 0; $n < 60; $n++) Client::enqueue('jobs', $n);")
        await until(lambda: len(emitted()) >= 60, "all jobs")
        assert emitted() == list(range(60)) and all(app.emitted == sorted(app.emitted) for app in all_apps)

        forget()
        c[2].kill()
        await c.settled()
        await all_apps[1].run("Client::unwatch('jobs'); Client::publish('a', -1);")
        await until(lambda: emitted() == [-1, -1], "the event at both other nodes")
        await sender.run("for ($n = 0; $n < 10; $n++) Client::enqueue('jobs', $n);")
        await until(lambda: sender.emitted == [-1, *range(10)], "all jobs at the last worker")


async def test_a_worker_gets_one_job_for_each_reserve_and_none_is_lost_when_it_disconnects():
    async with cluster(1, args=PORTS) as c, frames(c[0], "channel") as sender:
        watch, reserve = {"type": "watch", "channels": ["q"]}, {"type": "reserve"}
        async with frames(c[0], "channel") as worker:
            worker.send(watch, reserve, reserve)
            sender.send(*({"type": "enqueue", "channels": ["q"], "data": n} for n in range(3)))
            assert await worker.next() == delivery("queue", "q", 0)
            worker.send(reserve, {"type": "unwatch", "channels": ["q"]})
            worker.writer.write_eof()
            assert await worker.next() is None
        async with frames(c[0], "channel") as worker:
            for n in (1, 2):
                worker.send(watch, reserve)
                assert await worker.next() == delivery("queue", "q", n)


async def test_the_largest_frames_are_accepted_and_a_slow_subscriber_is_disconnected():
    async with cluster(1, args=PORTS) as c:
        longest = "x" * ((10 << 20) - 100)
        async with frames(c[0], "global_data") as client:
            client.send({"cmd": "set", "key": "n", "value": longest}, {"cmd": "get", "key": "n"})
            assert [await client.next(), await client.next()] == [b"b:1;", serialized(longest)]
        async with frames(c[0], "channel") as client, frames(c[0], "channel") as stuck:
            client.send({"type": "watch", "channels": ["q"]}, {"type": "reserve"})
            client.send({"type": "enqueue", "channels": ["q"], "data": longest})
            assert await client.next() == delivery("queue", "q", longest)
            for subscriber in (stuck, client):
                subscriber.send(
                    {"type": "subscribe", "channels": ["a"]}, {"type": "publish", "channels": ["a"], "data": 1}
                )
                assert await subscriber.next() == delivery("event", "a", 1)
            for _ in range(10):
                client.send({"type": "publish", "channels": ["a"], "data": longest})
                assert await client.next() == delivery("event", "a", longest)
            await c[0].wait_for_log("reason=events_lost")


async def test_without_a_quorum_a_command_times_out_and_a_job_waits():
    async with cluster(2, args=(*PORTS, "--set", "degraded=refuse")) as c, apps(c[0]) as [app]:
        await app.run("$g->a = 'a'; $g->b = 'b';")
        c[1].pause()
        await app.run("Client::enqueue('q', 'patient');")
        with pytest.raises(PhpError, match="readFromRemote fail"):
            await app.run("$g->c = 'c';")
        await c[0].wait_for_log("reason=no_answer")
        c[1].resume()
        await c.wait_healthy()
        assert await app.run("return [$g->a, $g->b];") == ["a", "b"]
        await app.run("Client::watch('q', fn ($job) => emit($job));")
        await until(lambda: "patient" in app.emitted, "the job")


async def test_operators_see_the_processes_and_a_draining_node_keeps_their_last_jobs(tmp_path: Path):
    sockets = [f"workerman.{name}_listen=unix:{tmp_path}/{name}" for name in ("channel", "global_data")]
    async with cluster(2, args=PORTS) as c:
        local = await c.add(args=("--set", sockets[0], "--set", sockets[1], "--set", "drain_notice=0s"))
        await c.wait_healthy()
        async with apps(local, c[0]) as [app, worker]:
            assert await app.run("$g->n = 1; return $g->increment('n');") == 2
            assert (await c[0].members())[local.name]["ports"] == {"channel": 1, "global_data": 1}
            assert await local.counter("orbweb_port_commands_total", protocol="global_data") == 2

            async def command(*args: str) -> str:
                done = await asyncio.to_thread(orbweb, *args, "--node", c[0].http, env={"ORBWEB_API_KEY": API_KEY})
                return done.stdout

            busiest = json.loads(await command("top", "--once", "--json"))["top"]["processes"][0]
            assert [busiest[it] for it in ("protocol", "node", "address", "commands")] == [
                "global_data",
                "n3",
                "unix",
                2,
            ]
            assert "global_data unix on n3" in await command("top", "--once")
            assert "processes at n3: 1 channel, 1 global_data" in await command("status")

            # The node gets SIGTERM before it has read the jobs and the event.
            await listen(worker, "last")
            local.pause()
            await app.run("for ($n = 0; $n < 20; $n++) Client::enqueue('q', $n); Client::publish('last', -1);")
            local.terminate()
            local.resume()
            assert await local.exit_code() == 0
            assert list(tmp_path.iterdir()) == [] and "drain.connections_left" not in local.log
            await until(lambda: worker.emitted == [-1], "the event")
            await worker.run("Client::watch('q', fn ($job) => emit($job));")
            await until(lambda: worker.emitted == list(range(-1, 20)), "all jobs")


async def test_a_reload_changes_the_connection_limit():
    async with cluster(1, args=PORTS) as c, frames(c[0], "global_data") as first:
        get = {"cmd": "get", "key": "n"}
        first.send(get)
        assert await first.next() == b"N;"
        c[0].config_path.write_text("workerman.connections_max = 1\n" + c[0].config_path.read_text())
        c[0].process.send_signal(signal.SIGHUP)
        await c[0].wait_for_log("config.reloaded")
        async with frames(c[0], "global_data") as second:
            second.send(get)
            assert await second.next() is None
        first.send(get)
        assert await first.next() == b"N;"
        await c[0].wait_for_log("reason=too_many")


async def test_events_pass_jobs_that_the_cluster_does_not_accept():
    async with cluster(2, args=(*PORTS, "--set", "degraded=refuse")) as c, frames(c[0], "channel") as client:
        c[1].pause()
        client.send({"type": "subscribe", "channels": ["a"]})
        # More jobs than may be in flight.
        client.send(*({"type": "enqueue", "channels": ["q"], "data": n} for n in range(300)))
        client.send({"type": "publish", "channels": ["a"], "data": 1})
        assert await client.next() == delivery("event", "a", 1)
        c[1].resume()
        client.send({"type": "watch", "channels": ["q"]})
        missing = {delivery("queue", "q", n) for n in range(300)}
        while missing:
            client.send({"type": "reserve"})
            job = await client.next()
            assert job is not None
            missing.discard(job)
