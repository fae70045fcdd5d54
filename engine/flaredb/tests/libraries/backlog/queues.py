"""How to run each library of backlog.py, and where it keeps its jobs."""

from collections.abc import Callable
from dataclasses import dataclass

from redis import Redis

Count = Callable[[Redis, str], int]


@dataclass(frozen=True)
class Library:
    # Takes the range of job numbers and the size of a job as further arguments.
    producer: str
    workers: str
    # The key of the waiting jobs.
    key: str
    pending: Count
    failed: Count


def total(*commands: str) -> Count:
    """Adds up the replies to commands, which run in one transaction."""

    def count(client: Redis, queue: str) -> int:
        transaction = client.pipeline()
        for command in commands:
            transaction.execute_command(*command.format(queue=queue).split())
        return sum(int(reply or 0) for reply in transaction.execute())

    return count


def celery_failures(client: Redis, queue: str) -> int:
    keys = list(client.scan_iter(f"celery-task-meta-{queue}:*", count=1000))
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.get(key)
    return sum(b'"SUCCESS"' not in result for result in pipeline.execute())


LIBRARIES = {
    "bullmq": Library(
        producer="node bullmq_jobs.js produce",
        workers="node bullmq_jobs.js work {workers}",
        key="bull:{queue}:wait",
        pending=total("LLEN bull:{queue}:wait", "LLEN bull:{queue}:active"),
        failed=total("ZCARD bull:{queue}:failed"),
    ),
    "dramatiq": Library(
        producer="python dramatiq_jobs.py",
        workers="dramatiq dramatiq_jobs --processes 1 --threads {workers}",
        key="dramatiq:{queue}",
        pending=total("HLEN dramatiq:{queue}.msgs", "HLEN dramatiq:{queue}.DQ.msgs"),
        failed=total("ZCARD dramatiq:{queue}.XQ"),
    ),
    "rq": Library(
        producer="python rq_jobs.py",
        workers="rq worker-pool --url {url} --num-workers {workers} {queue}",
        key="rq:queue:{queue}",
        pending=total(
            "LLEN rq:queue:{queue}", "LLEN rq:queue:{queue}:intermediate", "ZCARD rq:wip:{queue}"
        ),
        failed=total("ZCARD rq:failed:{queue}"),
    ),
    "celery": Library(
        producer="python celery_jobs.py",
        workers="celery --app celery_jobs worker --concurrency {workers} --queues {queue}",
        key="{queue}",
        pending=total("LLEN {queue}", "HLEN unacked"),
        failed=celery_failures,
    ),
    "sidekiq": Library(
        producer="ruby sidekiq_jobs.rb",
        workers="sidekiq --require ./sidekiq_jobs.rb --concurrency {workers} --queue {queue}",
        key="queue:{queue}",
        pending=total("LLEN queue:{queue}"),
        failed=total("ZCARD retry", "ZCARD dead", "GET stat:failed"),
    ),
}
