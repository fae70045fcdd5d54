"""Runs commands through redis-py's cluster client.

Each input line is a JSON array of commands; more than one make a pipeline. Each output line holds
their results, and the number of connections that broke meanwhile.
"""

import json
import os
import sys

from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.connection import Connection
from redis.exceptions import ConnectionError, TimeoutError
from redis.retry import Retry

broken = 0


def counted(method):
    def call(*args, **kwargs):
        global broken
        try:
            return method(*args, **kwargs)
        except (ConnectionError, TimeoutError):
            broken += 1
            raise

    return call


options = {"decode_responses": True, "password": os.environ.get("PASSWORD")}
if sys.argv[2] == "faults":
    # CLIENTS.md recommends this for writes that must not be applied twice.
    options["retry"] = Retry(NoBackoff(), 0)
    # A pipeline is resent after a broken connection regardless, so the checker must know of it.
    Connection.read_response = counted(Connection.read_response)
addresses = [address.split(":") for address in sys.argv[1].split(",")]
nodes = [ClusterNode(host, int(port)) for host, port in addresses]
client = RedisCluster(startup_nodes=nodes, **options)


def call(target, words):
    name, key, *rest = words
    if name == "SET":
        return target.set(key, rest[0], nx="NX" in rest, xx="XX" in rest, get="GET" in rest)
    if name == "DEL":
        return target.delete(key)
    return getattr(target, name.lower())(key, *rest)


def result(value):
    if isinstance(value, Exception):
        return {"error": f"{type(value).__name__}: {value}"}
    return "OK" if value is True else value


def execute(commands):
    if len(commands) == 1:
        return [result(call(client, commands[0]))]
    pipeline = client.pipeline()
    for words in commands:
        call(pipeline, words)
    return [result(value) for value in pipeline.execute(raise_on_error=False)]


print("ready", flush=True)
for line in sys.stdin:
    commands, broken, aborted = json.loads(line), 0, False
    try:
        results = execute(commands)
    except Exception as error:
        results, aborted = [result(error)] * len(commands), len(commands) > 1
    print(json.dumps({"results": results, "broken": broken, "aborted": aborted}), flush=True)
