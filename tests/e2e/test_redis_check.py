"""Runs `orbweb redis-check` against a real Redis."""

import subprocess

import redis
from harness import DEADLINE_S
from harness.node import free_port, orbweb
from harness.redis import redis_server


def check(url: str) -> subprocess.CompletedProcess:
    return orbweb("redis-check", url, check=False)


async def test_the_check_reports_unsupported_commands() -> None:
    async with redis_server() as server:
        address = f"127.0.0.1:{server.port}"
        client = redis.Redis("127.0.0.1", server.port, client_name="shop")
        client.config_set("requirepass", "top/secret")
        url = f"redis://:top%2Fsecret@{address}/0"
        for wrong, args in [
            (url, "has recorded no application commands"),
            # The commands of the first check don't count.
            (url, "has recorded no application commands"),
            (f"redis://{address}", "requires a password"),
            (f"redis://default:wrong-secret@{address}", "WRONGPASS"),
            (f"redis://:top/secret@{address}", "the URL must be"),
            (f"redis://:secret@127.0.0.1:{free_port()}", "can't connect to 127.0.0.1"),
        ]:
            done = check(wrong)
            assert done.returncode == 1 and args in done.stderr and "secret" not in done.stderr, done

        client.set("k", 1)
        client.eval("return redis.call('incr', 'k')", 0)
        client.slowlog_get()
        output = orbweb("redis-check", env={"REDIS_URL": url}).stdout
        assert "served   eval incr set\n" in output and "Orbweb supports all" in output, output
        assert "clients  shop\nSET      password: " in output and "secret" not in output, output

        client.eval("return redis.call('pfadd', 'visitors', 'ann')", 0)
        client.rpush("jobs", "job")
        client.xadd("events", {"job": 1})
        client.xgroup_create("events", "workers")
        client.xack("events", "workers", "1-1")
        done = check(url)
        assert done.returncode == 3, done
        for args in [
            "MISSING  consumer groups: xack (1), xgroup",
            "Symfony Messenger",
            "HyperLogLog: pfadd (1)",
            "doesn't support 3 of",
        ]:
            assert args in done.stdout, done.stdout


async def test_the_check_reports_settings_and_says_what_it_cannot_see() -> None:
    async with redis_server() as server:
        client, url = redis.Redis("127.0.0.1", server.port), f"redis://127.0.0.1:{server.port}"
        client.set("k", 1)
        done = check(url)
        assert done.returncode == 0 and "unseen   " in done.stdout and "password" not in done.stdout, done
        client.config_set("notify-keyspace-events", "Ex", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
        done = check(url)
        assert done.returncode == 3 and "Orbweb supports all" not in done.stdout, done
        assert "BREAKS   keyspace notifications" in done.stdout and "`values.caches`" in done.stdout, done

    # As on hosted servers.
    async with redis_server("--rename-command", "CONFIG", "") as server:
        client, url = redis.Redis("127.0.0.1", server.port), f"redis://127.0.0.1:{server.port}"
        client.set("k", 1)
        listener = client.pubsub()
        for subscribe, code, text in [(listener.psubscribe, 1, "refuses CONFIG"), (listener.subscribe, 3, "BREAKS")]:
            subscribe("__keyevent@0__:expired")
            assert listener.get_message(timeout=DEADLINE_S)
            done = check(url)
            assert done.returncode == code and text in done.stdout, done
