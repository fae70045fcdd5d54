"""Scenarios for the libraries that use consumer groups: `streams.py NAME PORT PORT PORT`.

taskiq's worker imports this file too, and gets its server from TASKS_URL. See run.sh.
"""

import asyncio
import os
import sys
from collections import Counter

from faststream.redis import RedisBroker, StreamSub
from redis.asyncio import Redis
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

JOBS = 300
TIMEOUT = 90
URLS = [f"redis://127.0.0.1:{port}" for port in sys.argv[2:]]
URL = os.environ.get("TASKS_URL") or URLS[0]

broker = RedisStreamBroker(URL).with_result_backend(RedisAsyncResultBackend(URL))


@broker.task(task_name="square")
async def square(number: int) -> int:
    return number * number


async def wait_until_acknowledged(stream: str, group: str) -> None:
    async with Redis.from_url(URL) as client, asyncio.timeout(TIMEOUT):
        while (await client.xpending(stream, group))["pending"] > 0:
            await asyncio.sleep(0.05)


async def start_worker(url: str) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        os.path.join(os.path.dirname(sys.executable), "taskiq"),
        *("worker", "streams:broker"),
        cwd=os.path.dirname(__file__),
        env={**os.environ, "TASKS_URL": url},
        stdout=sys.stderr,
    )


async def taskiq() -> str:
    await broker.startup()
    workers = [await start_worker(url) for url in URLS[1:]]
    try:
        tasks = [await square.kiq(number) for number in range(JOBS)]
        results = [(await task.wait_result(timeout=TIMEOUT)).return_value for task in tasks]
        assert results == [number * number for number in range(JOBS)], results
        await wait_until_acknowledged("taskiq", "taskiq")
    finally:
        for worker in workers:
            worker.terminate()
            await worker.wait()
        await broker.shutdown()
    return f"4 worker processes, {JOBS} tasks with results, none pending"


async def faststream() -> str:
    received: Counter[int] = Counter()

    async def handle(number: int) -> None:
        received[number] += 1

    brokers = [RedisBroker(url, logger=None) for url in URLS]
    for name, each in enumerate(brokers):
        each.subscriber(stream=StreamSub("events", group="workers", consumer=f"c{name}"))(handle)
        await each.start()
    for number in range(JOBS):
        await brokers[number % 3].publish(number, stream="events")
    async with asyncio.timeout(TIMEOUT):
        while len(received) < JOBS:
            await asyncio.sleep(0.05)
    await wait_until_acknowledged("events", "workers")
    for each in brokers:
        await each.stop()
    assert received == Counter(range(JOBS)), received
    return f"3 consumers of a group, {JOBS} messages handled once, none pending"


if __name__ == "__main__":
    print(asyncio.run({"taskiq": taskiq, "faststream": faststream}[sys.argv[1]]()))
