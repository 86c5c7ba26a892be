"""RQ's producer and worker. Started as `rq_roles.py ROLE PORT`. The roles and their output are those of
`php/laravel_queue.php`."""

import sys

import redis
import rq


def main(role: str, port: str) -> None:
    queue = rq.Queue(connection=redis.Redis("127.0.0.1", int(port)))
    if role == "work":
        rq.SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
    for line in sys.stdin:
        try:
            queue.enqueue(print, int(line), flush=True)
            print(line, end="", flush=True)
        except redis.RedisError:
            print("failed", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
