"""RQ's producer and worker. Started as `rq_roles.py ROLE PORT`. The roles and their output are those of
`php/laravel_queue.php`."""

import sys

import redis
import rq


class Worker(rq.SimpleWorker):
    """Prints a job's number once its status and its result are stored."""

    def execute_job(self, job: rq.job.Job, queue: rq.Queue) -> None:
        super().execute_job(job, queue)
        if job.get_status() == "finished":
            print(job.return_value(refresh=True), flush=True)


def main(role: str, port: str) -> None:
    queue = rq.Queue(connection=redis.Redis("127.0.0.1", int(port)))
    if role == "work":
        Worker([queue], connection=queue.connection).work(logging_level="WARNING")
    for line in sys.stdin:
        try:
            queue.enqueue(abs, -int(line))
            print(line, end="", flush=True)
        except redis.RedisError:
            print("failed", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
