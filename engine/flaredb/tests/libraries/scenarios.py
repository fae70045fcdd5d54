"""Scenarios for the Python libraries: `scenarios.py NAME PORT PORT PORT`. See run.sh.

Each scenario spreads its clients over the ports and returns a summary of its checks.
"""

import contextlib
import datetime
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis

NAME, *PORTS = sys.argv[1:]
URLS = [f"redis://127.0.0.1:{port}/0" for port in PORTS]
TIMEOUT = 90


def connect(n):
    return redis.Redis.from_url(URLS[n % 3])


def equal(actual, expected):
    assert actual == expected, f"expected {expected!r}, got {actual!r}"


def wait_for(description, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.05)


@contextlib.contextmanager
def raises(error):
    try:
        yield
    except error:
        return
    raise AssertionError(f"{error.__name__} was not raised")


def in_threads(count, function):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


@contextlib.contextmanager
def worker(port, program, *args):
    """Runs a library's own worker program, which imports tasks.py."""
    process = subprocess.Popen(
        [os.path.join(os.path.dirname(sys.executable), program), *args],
        cwd=os.path.dirname(__file__),
        env={**os.environ, "TASKS_PORT": port},
        stdout=sys.stderr,
    )
    try:
        yield process
    finally:
        process.terminate()
        process.wait(TIMEOUT)


def increment_unsafely(client, key):
    """Loses updates unless the caller holds a lock."""
    client.set(key, int(client.get(key) or 0) + 1)


def redis_py_lock():
    from redis.exceptions import LockNotOwnedError

    first, second = (connect(n).lock("lock:report", timeout=100) for n in range(2))
    assert first.acquire(blocking=False) and first.owned()
    assert not second.acquire(blocking=False) and second.locked()
    assert first.extend(200) and connect(2).ttl("lock:report") > 200
    assert first.reacquire() and connect(2).ttl("lock:report") <= 100
    first.release()
    assert second.acquire(blocking=False)
    second.release()

    expired = connect(0).lock("lock:report", timeout=0.2)
    assert expired.acquire() and second.acquire(blocking_timeout=TIMEOUT)
    with raises(LockNotOwnedError):
        expired.release()
    assert second.owned()

    def contend(n):
        client = connect(n)
        for _ in range(10):
            with client.lock("lock:counter", timeout=100, sleep=0.01):
                increment_unsafely(client, "lock:count")

    in_threads(6, contend)
    equal(connect(0).get("lock:count"), b"60")
    return "extend, reacquire, expiry; 60 of 60 guarded increments"


def redlock_py():
    from redlock import Redlock

    # Each manager has one server: the three ports lead to the same data.
    def manager(n, attempts):
        return Redlock([URLS[n % 3]], retry_count=attempts, retry_delay=0.01)

    lock = manager(0, 1).lock("redlock-py:report", 100_000)
    assert lock and not manager(1, 2).lock("redlock-py:report", 100_000)
    equal(connect(2).get("redlock-py:report"), lock.key)
    manager(0, 1).unlock(lock)
    equal(connect(2).get("redlock-py:report"), None)

    def contend(n):
        locks, client = manager(n, 5000), connect(n)
        for _ in range(10):
            held = locks.lock("redlock-py:counter", 100_000)
            assert held
            increment_unsafely(client, "redlock-py:count")
            locks.unlock(held)

    in_threads(3, contend)
    equal(connect(0).get("redlock-py:count"), b"30")
    return "exclusion, release; 30 of 30 guarded increments"


def limits():
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import STRATEGIES

    storages = [storage_from_string(url) for url in URLS]
    assert all(storage.check() for storage in storages)
    yearly, brief = parse("20/year"), parse("1/second")

    def check(name: str, strategy: type) -> None:
        limiters = [strategy(storage) for storage in storages]
        hits = in_threads(6, lambda n: sum(limiters[n % 3].hit(yearly, name) for _ in range(10)))
        equal(sum(hits), 20)
        assert not limiters[0].test(yearly, name)
        equal(limiters[1].get_window_stats(yearly, name).remaining, 0)
        limiters[2].clear(yearly, name)
        assert limiters[0].hit(yearly, name, cost=5)
        equal(limiters[1].get_window_stats(yearly, name).remaining, 15)
        wait_for("the limit is reached", lambda: not limiters[0].hit(brief, name))
        wait_for("the window has passed", lambda: limiters[1].hit(brief, name))

    for name, strategy in STRATEGIES.items():
        check(name, strategy)
    return f"20 of 60 hits allowed by each of {', '.join(STRATEGIES)}"


def limits_reset():
    """Its script runs KEYS."""
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import FixedWindowRateLimiter

    storage = storage_from_string(URLS[0], key_prefix="reset")
    limiter, limit = FixedWindowRateLimiter(storage), parse("1/year")
    assert all(limiter.hit(limit, str(user)) for user in range(20))
    equal(storage.reset(), 20)
    assert all(limiter.hit(limit, str(user)) for user in range(20))
    return "20 limits reset"


def rq():
    from rq import Queue, Retry, Worker
    from rq.command import send_shutdown_command

    client = connect(0)
    high, low = Queue("high", connection=client), Queue("low", connection=client)
    squares = [(high, low)[n % 2].enqueue("tasks.square", n) for n in range(10)]
    cancelled = low.enqueue("tasks.square", 0)
    cancelled.cancel()
    equal((high.count, low.count), (5, 5))
    dependent = high.enqueue("tasks.square", 11, depends_on=squares[-2:])
    equal(dependent.get_status(), "deferred")
    delayed = low.enqueue_in(datetime.timedelta(seconds=1), "tasks.square", 12)
    retried = low.enqueue("tasks.fail_once", retry=Retry(max=2))
    failed = low.enqueue("tasks.fail")

    # A worker of one queue uses BLMOVE, and a worker of several uses BLPOP.
    both = worker(PORTS[1], "rq", "worker", "--url", URLS[1], "--with-scheduler", "high", "low")
    single = worker(PORTS[2], "rq", "worker", "--url", URLS[2], "high")
    with both as first, single as second:
        jobs = [*squares, dependent, delayed, retried]
        wait_for("the jobs have finished", lambda: all(job.is_finished for job in jobs))
        equal([job.return_value() for job in jobs], [n * n for n in [*range(10), 11, 12]] + [2])
        wait_for("the job has failed", lambda: failed.id in low.failed_job_registry)
        assert "expected failure" in failed.latest_result().exc_string
        equal(cancelled.get_status(), "canceled")
        wait_for("both workers are registered", lambda: Worker.count(connection=client) == 2)
        late = high.enqueue("tasks.square", 13)
        equal(late.latest_result(timeout=TIMEOUT).return_value, 169)
        wait_for("the registry is complete", lambda: high.finished_job_registry.count == 7)
        for each in Worker.all(connection=client):
            send_shutdown_command(client, each.name)
        equal([first.wait(TIMEOUT), second.wait(TIMEOUT)], [0, 0])
    equal(Worker.count(connection=client), 0)
    equal(low.empty(), 0)
    # This script deletes keys that it has not declared, in other slots.
    dropped = low.enqueue_many([Queue.prepare_data("tasks.square", [n]) for n in range(200)])
    equal(low.empty(), 200)
    equal(client.exists(*(job.key for job in dropped)), 0)
    return "2 workers, 15 jobs: dependencies, schedule, retry, failure, cancel, shutdown, empty"


def celery():
    from celery import chain, chord, group

    os.environ["TASKS_PORT"] = PORTS[0]
    from tasks import add, app, broken, flaky, total

    early = [add.apply_async((n, n), priority=n) for n in range(10)]
    revoked = add.apply_async((0, 0), countdown=3600)
    options = ["-A", "tasks", "worker", "--concurrency", "2", "--task-events", "--hostname"]
    with worker(PORTS[1], "celery", *options, "a"), worker(PORTS[2], "celery", *options, "b"):
        equal([result.get(TIMEOUT) for result in early], [2 * n for n in range(10)])
        wait_for("both workers reply", lambda: len(app.control.ping(timeout=2, limit=2)) == 2)
        equal(chain(add.s(1, 2), add.s(3), add.s(4))().get(TIMEOUT), 10)
        equal(group(add.s(n, 1) for n in range(10))().get(TIMEOUT), list(range(1, 11)))
        equal(chord(add.s(n, n) for n in range(10))(total.s()).get(TIMEOUT), 90)
        equal(add.apply_async((2, 2), countdown=1).get(TIMEOUT), 4)
        equal(flaky.delay().get(TIMEOUT), 2)
        with raises(ValueError):
            broken.delay().get(TIMEOUT)
        revoked.revoke()
        wait_for("the task is revoked", lambda: revoked.state == "REVOKED")
    return "2 workers: priorities, chain, group, chord, countdown, retry, failure, ping, revoke"


def django_redis() -> str:
    """Uses the settings from the README of django-redis, which select database 1."""
    from django.conf import settings
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    aliases = ["default", "second", "third"]
    backend = "django_redis.cache.RedisCache"
    settings.configure(
        CACHES={
            alias: {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}/1"}
            for alias, port in zip(aliases, PORTS)
        },
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        SESSION_CACHE_ALIAS="default",
    )
    a, b, c = (caches[alias] for alias in aliases)

    # The key in database 0 has the name that the cache would use in database 1.
    plain, shared = connect(0), a.make_key("shared")
    plain.set(shared, "database 0")
    equal((b.get("shared"), c.keys("*")), (None, []))
    assert a.add("shared", "database 1") and not b.add("shared", "other")
    equal(c.get("shared"), "database 1")

    assert a.set("count", 1, timeout=100) and 0 < b.ttl("count") <= 100
    equal((b.incr("count", 2), c.get("count")), (3, 3))
    with raises(ValueError):
        a.incr("missing")
    assert b.touch("count", 1000) and c.ttl("count") > 100 and not a.touch("missing")
    a.set("brief", "v", timeout=0.2)
    wait_for("the key has expired", lambda: b.get("brief") is None)

    pages = {f"page:{n}": {"number": n} for n in range(100)}
    a.set_many(pages)
    equal(b.get_many([*pages, "missing"]), pages)
    equal(sorted(c.keys("page:*")), sorted(pages))
    equal(set(a.iter_keys("page:*")), set(pages))
    with a.lock("lock", timeout=100):
        assert not b.lock("lock").acquire(blocking=False)
    assert not c.lock("lock").locked()

    session = SessionStore()
    session["user"] = "alice"
    session.save()
    old_key = session.session_key
    session.cycle_key()
    equal(SessionStore(session.session_key).get("user"), "alice")
    assert not session.exists(old_key) and b.ttl(session.cache_key) > 3600

    equal(plain.keys(a.make_key("*")), [shared.encode()])
    equal(b.delete_pattern("page:*"), len(pages))
    equal(set(c.keys("*")), {"shared", "count", session.cache_key})
    a.clear()
    equal((b.keys("*"), SessionStore(session.session_key).get("user")), ([], None))
    equal(plain.get(shared), b"database 0")
    return "cache API, lock, sessions and clear in database 1; database 0 is separate"


def redis_om() -> str:
    """redis-om sets the TTL of a field only if the server reports Redis 7.4 or later."""
    os.environ["REDIS_OM_URL"] = URLS[0]
    from redis_om import Field, HashModel

    class Login(HashModel, index=True):
        user: str
        code: str | None = Field(default=None, expire=2)

    login = Login(user="alice", code="1234").save()
    assert connect(1).httl(login.key(), "code")[0] != -1, "the field has no TTL"
    wait_for("the field has expired", lambda: Login.get(login.pk).code is None)
    equal(connect(2).hget(login.key(), "user"), b"alice")
    return "a field with `expire` expires, and the others stay"


SCENARIOS = [redis_py_lock, redlock_py, limits, limits_reset, rq, celery, django_redis, redis_om]
print({each.__name__.replace("_", "-"): each for each in SCENARIOS}[NAME]())
