"""Run the nodes of a release and pack their data."""

import contextlib
import os
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FIRST_RELEASE = "3f9d942"
# These have no users, databases or on-disk example.
EARLY_RELEASES = (FIRST_RELEASE, "d040c65")
# These lack command version 14: staged writes, large values and registered watches.
RELEASES_BEFORE_VERSION_14 = (*EARLY_RELEASES, "d43f2b59")
# These lack command version 15: scripts that keep their locks, and summed fingerprints.
RELEASES_BEFORE_VERSION_15 = (*RELEASES_BEFORE_VERSION_14, "56e57234")
# These lack command version 16: transactions that edit one string many times.
RELEASES_BEFORE_VERSION_16 = (*RELEASES_BEFORE_VERSION_15, "1c62af84")
NODES = (1, 2, 3)


def run(*args, **options):
    done = subprocess.run(args, check=True, stdout=subprocess.PIPE, text=True, **options)
    return done.stdout


def wait_for(condition):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.05)
    raise TimeoutError("condition not met within 60 s")


def write_lines(path, lines):
    path.write_text("".join(f"{line}\n" for line in lines))


def http(address: str, path: str, body: bytes | None = None, token: str = "") -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    if token:
        opener.addheaders.append(("Authorization", token))
    with opener.open(f"http://{address}{path}", body, timeout=30) as reply:
        return reply.read().decode()


class Cluster(contextlib.AbstractContextManager):
    """Up to four nodes on free loopback ports, with data in a temporary directory."""

    def __init__(self, program):
        self.program, self.processes = program, {}
        self.temporary = tempfile.TemporaryDirectory(dir="/var/tmp")
        self.directory = Path(self.temporary.name)
        self.fixture = self.directory / "fixture"
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(16)]
        free = [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]
        for each in sockets:
            each.close()
        self.peer, self.client, self.http, self.standalone = (
            dict(enumerate(free[n::4], 1)) for n in range(4)
        )

    def __exit__(self, *_):
        self.kill(*self.processes)
        self.temporary.cleanup()

    def start(self, node, members, settings="", env=None):
        text = f'node = {node}\ncluster = "release"\ndata = "node-{node}"\nlog = "error"\n'
        text += settings
        for n in members:
            text += f'[[nodes]]\nid = {n}\npeer = "{self.peer[n]}"\nclient = "{self.client[n]}"\n'
        (self.directory / f"{node}.toml").write_text(text)
        args = [self.program, "start", "--config", f"{node}.toml"]
        self.processes[node] = subprocess.Popen(
            args, cwd=self.directory, env=env, stdout=subprocess.DEVNULL
        )

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes.pop(node).wait()

    def capture(self):
        """Kill the nodes and copy their directories, before a backup snapshots the WAL tail."""
        self.kill(*self.processes)
        self.fixture.mkdir()
        run("cp", "-a", *(f"node-{node}" for node in NODES), self.fixture, cwd=self.directory)

    def archive(self, path):
        """Pack the fixture directory. Preallocated WAL space becomes holes."""
        for file in self.fixture.rglob("*"):
            if file.is_file() and file.stat().st_size > 4096:
                run("fallocate", "--dig-holes", file)
        options = ["--sparse", "--sort=name", "--mtime=@86400"]
        options += ["--owner=0", "--group=0", "--numeric-owner"]
        run("tar", *options, "-czf", path, *sorted(os.listdir(self.fixture)), cwd=self.fixture)
