#!/usr/bin/env -S python3 -B
"""Check a rolling upgrade from a release that is too old for one.

Usage: outdated.py OLD_DIR NEW_DIR

Both directories contain flaredb, chainfire and the example range_store, and OLD_DIR those of 0.1.3.
FlareDB must refuse the old peers and name the remedy. The handshakes of the other two cannot tell
that release from 0.1.4, so their nodes may work together or stop. In every case, the cluster must
have all acknowledged writes once it has been stopped and started with the new program.
"""

import base64
import json
import secrets
import socket
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flaredb import redis
from harness import NODES, Cluster, http, wait_for

KEYS_PER_STEP = 8


@dataclass(frozen=True)
class Server:
    """How to run a program. A request that fails raises OSError or RuntimeError."""

    name: str
    arguments: tuple[str, ...]
    config: Callable[[Cluster, int, str], str]
    put: Callable[[Cluster, int, str], object]
    get: Callable[[Cluster, int, str], str | None]
    # Part of the log of a new node that meets old peers, if it can tell.
    refusal: str | None = None


def chainfire_config(cluster: Cluster, node: int, settings: str) -> str:
    text = f'node = {node}\ncluster = "outdated"\ndata = "node-{node}"\n{settings}'
    for n in NODES:
        text += f'[[nodes]]\nid = {n}\npeer = "{cluster.peer[n]}"\nclient = "{cluster.client[n]}"\n'
    return text


def chainfire_call(cluster: Cluster, node: int, call: str, **fields: str) -> dict:
    body = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}
    return json.loads(http(cluster.client[node], f"/v3/kv/{call}", json.dumps(body).encode()))


def chainfire_get(cluster: Cluster, node: int, key: str) -> str | None:
    found = chainfire_call(cluster, node, "range", key=key).get("kvs")
    return base64.b64decode(found[0]["value"]).decode() if found else None


def flaredb_config(cluster: Cluster, node: int, settings: str) -> str:
    settings += f'cores = 1\npin = false\ngroups = 3\nstandalone = "{cluster.standalone[node]}"\n'
    return chainfire_config(cluster, node, settings + "segment_bytes = 8388608\n")


def ranges_config(cluster: Cluster, node: int, settings: str) -> str:
    text = f'client_address = "{cluster.client[node]}"\nadmin_address = "{cluster.http[node]}"\n'
    text += f'[ranges]\nnode = {node}\ndata = "node-{node}"\ncores = 1\n{settings}'
    return text + "".join(f'nodes.{n} = "{cluster.peer[n]}"\n' for n in NODES)


def ranges_call(cluster: Cluster, node: int, request: str) -> str | None:
    """Return the value in the reply."""
    with socket.create_connection(cluster.client[node].split(":"), 30) as connection:
        connection.sendall(f"{request}\n".encode())
        words = connection.makefile().readline().split()
    if words[:1] != ["ok"]:
        raise RuntimeError(" ".join(words))
    return words[2] if len(words) > 2 else None


SERVERS = (
    Server(
        "flaredb",
        ("start", "--config"),
        flaredb_config,
        lambda cluster, node, key: redis(cluster.standalone[node], f"SET {key} {key}"),
        lambda cluster, node, key: redis(cluster.standalone[node], f"GET {key}"),
        refusal="Stop the whole cluster",
    ),
    Server(
        "chainfire",
        ("start", "--config"),
        chainfire_config,
        lambda cluster, node, key: chainfire_call(cluster, node, "put", key=key, value=key),
        chainfire_get,
    ),
    Server(
        "range_store",
        (),
        ranges_config,
        lambda cluster, node, key: ranges_call(cluster, node, f"put {key} {key}"),
        lambda cluster, node, key: ranges_call(cluster, node, f"get {key}"),
    ),
)


def attempt[T](request: Callable[[], T]) -> list[T]:
    """Return the reply in a list, which is empty if the request has failed."""
    try:
        return [request()]
    except OSError, RuntimeError, IndexError:
        return []


class Run:
    """One cluster, and the keys that it has acknowledged."""

    def __init__(self, server: Server, cluster: Cluster) -> None:
        self.server, self.cluster = server, cluster
        self.acknowledged: list[str] = []
        (cluster.directory / "secret").write_text(secrets.token_hex(32))

    def start(self, node: int, binaries: Path, settings: str = "") -> None:
        cluster, server = self.cluster, self.server
        for address in (cluster.peer[node], cluster.client[node]):
            wait_for(partial(is_closed, address))
        (cluster.directory / f"{node}.toml").write_text(server.config(cluster, node, settings))
        args = [binaries / server.name, *server.arguments, f"{node}.toml"]
        with self.log(node).open("a") as log:
            cluster.processes[node] = subprocess.Popen(
                args, cwd=cluster.directory, env={"RUST_LOG": "info"}, stdout=log, stderr=log
            )

    def log(self, node: int) -> Path:
        return self.cluster.directory / f"{node}.log"

    def write(self, step: str, node: int, *, must_succeed: bool) -> int:
        """Write new keys through a node, up to the first failure. Return their number."""
        for count in range(KEYS_PER_STEP):
            key = f"{step}-{node}-{count}"
            put = partial(attempt, partial(self.server.put, self.cluster, node, key))
            if not (wait_for(put) if must_succeed else put()):
                return count
            self.acknowledged.append(key)
        return KEYS_PER_STEP

    def verify(self, node: int) -> None:
        for key in self.acknowledged:
            found = wait_for(partial(attempt, partial(self.server.get, self.cluster, node, key)))
            assert found == [key], f"node {node} has {found} for {key}"


def is_closed(address: str) -> bool:
    return not attempt(lambda: socket.create_connection(address.split(":"), 1).close())


def check(run: Run, old: Path, new: Path) -> None:
    cluster, refusal = run.cluster, run.server.refusal
    upgrade = partial(run.start, binaries=new, settings='cluster_secret_file = "secret"\n')
    for node in NODES:
        run.start(node, old)
    for node in NODES:
        run.write("old", node, must_succeed=True)

    cluster.kill(3)
    upgrade(3)
    run.write("one-new", 1, must_succeed=True)
    if refusal:
        wait_for(lambda: refusal in run.log(3).read_text())
        assert run.write("one-new", 3, must_succeed=False) == 0, "a refused node serves writes"
    cluster.kill(2)
    upgrade(2)
    for node in (2, 3):
        run.write("two-new", node, must_succeed=True)
    count = run.write("two-new", 1, must_succeed=False)
    assert count == 0 or not refusal, "a refused node serves writes"
    print(f"{run.server.name}: the last old node has served {count} of {KEYS_PER_STEP} writes")

    cluster.kill(*NODES)
    for node in NODES:
        upgrade(node)
    for node in NODES:
        run.write("new", node, must_succeed=True)
        run.verify(node)
    print(f"{run.server.name}: all nodes have the {len(run.acknowledged)} acknowledged writes")


def main(old: Path, new: Path) -> None:
    for server in SERVERS:
        with Cluster(new / server.name) as cluster:
            run = Run(server, cluster)
            try:
                check(run, old, new)
            except Exception:
                for log in filter(Path.exists, map(run.log, NODES)):
                    print(f"--- {server.name}, {log.name}\n{log.read_text()}", file=sys.stderr)
                raise


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*(Path(argument).resolve() for argument in sys.argv[1:]))
