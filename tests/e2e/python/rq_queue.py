"""An RQ application, with a forking `rq worker` on each node. Started as `rq_queue.py PORT PORT`; raises if it fails.
One job prints `ready`; the test then kills the owner of the database, and answers with a line."""

import contextlib
import pathlib
import subprocess
import sys
import tempfile
import time

import redis
import rq
from rq.job import Job
from rq.results import Result

JOBS = 24
DEADLINE_S = 60
POLL_S = 0.05


def double(number: int, log: str) -> int:
    """Records each run in a file, where a failover can't lose it."""
    with open(log, "a") as file:
        print(number, file=file)
    if number == JOBS // 2:
        input("ready\n")
    return 2 * number


def decline() -> None:
    raise ValueError("no such card")


def start_worker(port: int) -> subprocess.Popen[bytes]:
    url = f"redis://127.0.0.1:{port}"
    command = [sys.executable, "-m", "rq.cli", "worker", "--quiet", "--url", url]
    return subprocess.Popen(command, cwd=pathlib.Path(__file__).parent)


def wait_for_result(job: Job) -> Result:
    result = job.latest_result(timeout=DEADLINE_S)
    assert result, f"{job.description} is {job.get_status()}"
    return result


def run_jobs(queue: rq.Queue, log: str) -> tuple[list[Job], Job]:
    """Returns the jobs that have succeeded, and the one that has failed."""
    # With retries, a job runs again if its worker can't store the result.
    jobs = [queue.enqueue("rq_queue.double", number, log, retry=rq.Retry(max=2)) for number in range(JOBS)]
    declined = queue.enqueue("rq_queue.decline", depends_on=jobs[JOBS // 2])

    for number, job in enumerate(jobs):
        result = wait_for_result(job)
        assert result.return_value == 2 * number, (number, result.exc_string)
    assert "ValueError: no such card" in str(wait_for_result(declined).exc_string)
    return jobs, declined


def main(*ports: int) -> None:
    queue = rq.Queue(connection=redis.Redis("127.0.0.1", ports[0], socket_timeout=2 * DEADLINE_S))
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(tempfile.NamedTemporaryFile("r"))
        workers = [start_worker(port) for port in ports]
        for worker in workers:
            stack.callback(worker.kill)
        while rq.Worker.count(queue=queue) < len(workers):
            assert all(worker.poll() is None for worker in workers), "a worker has exited"
            time.sleep(POLL_S)

        jobs, declined = run_jobs(queue, log.name)

        assert {worker.pid for worker in rq.Worker.all(queue=queue)} == {worker.pid for worker in workers}
        runs = sorted(map(int, log))
        assert runs == list(range(JOBS)), runs

    assert {(job.get_status(), len(job.results())) for job in jobs} == {("finished", 1)}
    assert set(queue.finished_job_registry.get_job_ids()) == {job.id for job in jobs}
    assert queue.failed_job_registry.get_job_ids() == [declined.id]
    for pending in (queue, queue.intermediate_queue, queue.started_job_registry, queue.deferred_job_registry):
        assert pending.get_job_ids() == [], pending


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
