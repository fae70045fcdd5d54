"""Drives redis-py and Django's Redis cache, with default settings. Usage: clients.py URL"""

import sys

import django
import redis
from django.conf import settings
from django.core.cache import caches

URL = sys.argv[1]


def expect(actual, expected):
    assert actual == expected, f"{actual!r} != {expected!r}"


def check_redis_py():
    client = redis.Redis.from_url(URL)
    values = {b"key:%d" % n: b"%d" % n for n in range(1000)}
    expect(client.mset(values), True)
    expect(client.mget(list(values)), list(values.values()))
    expect(set(client.scan_iter(count=100)), set(values))
    expect(client.dbsize(), len(values))

    # A pipeline is a MULTI/EXEC by default.
    for pipeline in (client.pipeline(), client.pipeline(transaction=False)):
        pipeline.set("a", 1).set("b", 2).incr("a").hset("h", "f", "v").expire("h", 100)
        pipeline.mget("a", "b").rename("b", "c").delete("a", "b", "c", "h")
        expect(pipeline.execute(), [True, True, 2, 1, True, [b"2", b"2"], True, 3])

    attempts = []

    def transfer(pipeline):
        source, target = (int(pipeline.get(key)) for key in ("a", "b"))
        if not attempts:
            client.incrby("b", 100)
        attempts.append(target)
        pipeline.multi()
        pipeline.set("a", source - 1).set("b", target + 1)

    client.mset({"a": 10, "b": 0})
    client.transaction(transfer, "a", "b")
    expect((attempts, client.mget("a", "b")), ([0, 100], [b"9", b"101"]))
    expect(client.delete(*values), len(values))
    expect((client.flushall(), client.keys()), (True, []))


def check_django():
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": URL}})
    cache = caches["default"]
    values = {f"user:{n}": {"id": n} for n in range(50)}
    expect(cache.set_many(values), [])
    expect(cache.get_many([*values, "missing"]), values)
    expect(0 < redis.Redis.from_url(URL).ttl(cache.make_key("user:7")) <= 300, True)
    cache.delete_many(list(values)[1:])
    expect(cache.get_many(values), {"user:0": {"id": 0}})
    expect((cache.add("hits", 1), cache.add("hits", 5)), (True, False))
    expect((cache.incr("hits"), cache.decr("hits", 3)), (2, -1))
    expect((cache.touch("hits", 10), cache.touch("hits", None)), (True, True))
    expect((cache.get_or_set("page", "text"), cache.incr_version("page")), ("text", 2))
    expect((cache.has_key("page"), cache.get("page", version=2)), (False, "text"))
    expect((cache.delete("hits"), cache.delete("hits")), (True, False))
    cache.set_many(values, timeout=None)
    expect((cache.clear(), cache.get_many(values)), (True, {}))


check_redis_py()
check_django()
print(f"redis-py {redis.__version__} and Django {django.__version__} work")
