"""redis-py with Sentinel: kills its node, and must write again. Takes the standalone ports."""

import contextlib
import os
import signal
import sys

import redis
from redis.sentinel import Sentinel

sentinel = Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], min_other_sentinels=2)
client = sentinel.master_for("mymaster")
assert client.mset({"a": 1, "b": 1})
node = client.info("server")["process_id"]
os.kill(node, signal.SIGKILL)
# redis-py asks Sentinel again only after a command has failed.
with contextlib.suppress(redis.ConnectionError):
    client.ping()
assert client.set("b", 2)
assert sentinel.slave_for("mymaster").mget("a", "b") == [b"1", b"2"]
assert client.info("server")["process_id"] != node
