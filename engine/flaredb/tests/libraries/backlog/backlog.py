"""Drains the backlogs of a job queue: `backlog.py FLAREDB DIRECTORY NAME PORT PORT PORT`.

See run.sh. The directory holds the nodes' settings and PID files. The library has its default
settings and connects to node 1. While its workers run, nodes 2 and 3 take turns to lead all groups
and be killed, and the group of the queue is split. Redis, the control, gets no faults.

Every run of a job appends its number to a file. A job is `lost` if it never ran, `duplicated` if
it ran again, `failed` if the library has recorded a failure, which no job causes, and `pending` if
the library still holds it at the end. Only duplicates are allowed. The summary counts the faults
that began before the last job ran.

  JOBS           the number of jobs of 10 bytes [default: 100000]
  LARGE_JOBS     the number of jobs of 100 KB [default: 200]
  PRODUCERS      the number of processes that add them, one job at a time each [default: 8]
  WORKERS        the number of jobs that run at a time [default: 8]
  KILLS, SPLITS  the faults per backlog [default: 4 kills, 1 split]
  STALL_SECONDS  give up after this long without progress [default: 120]
"""

import binascii
import contextlib
import itertools
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import redis

from queues import LIBRARIES, Library

FLAREDB, DIRECTORY, NAME, *PORTS = sys.argv[1:]
URL = f"redis://127.0.0.1:{PORTS[0]}/0"
IS_CONTROL = len(set(PORTS)) == 1
# An empty queue is drained if no job runs for this long.
QUIET_SECONDS = 3


def setting(name: str, default: int) -> int:
    return int(os.environ.get(name, default))


STALL_SECONDS = setting("STALL_SECONDS", 120)


def wait_for(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + STALL_SECONDS
    while True:
        with contextlib.suppress(redis.RedisError):
            if condition():
                return
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {description}")
        time.sleep(0.01)


class Cluster:
    """Injects the faults. At most one node is down."""

    def __init__(self) -> None:
        self.ports = {node: int(port) + 3 for node, port in enumerate(PORTS, 1)}
        self.down: int | None = None

    def admin(self, words: str) -> bool:
        command = [FLAREDB, "admin", "--at", f"127.0.0.1:{self.ports[1]}", *words.split()]
        return subprocess.run(command, stdout=sys.stderr, check=False).returncode == 0

    def lead_all_groups(self, node: int) -> None:
        wait_for(f"node {node} leads", lambda: self.admin(f"group transfer all {node}"))

    def kill(self, node: int) -> None:
        os.kill(int(Path(DIRECTORY, f"node-{node}.pid").read_text()), signal.SIGKILL)
        self.down = node

    def restart(self) -> None:
        node, self.down = self.down, None
        if node is None:
            return
        command = [FLAREDB, "start", "--config", f"{DIRECTORY}/node-{node}.toml"]
        with Path(DIRECTORY, f"node-{node}.log").open("a") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        Path(DIRECTORY, f"node-{node}.pid").write_text(str(process.pid))
        # The transfer succeeds only once the node has caught up.
        self.lead_all_groups(node)

    def split(self, key: str) -> None:
        """Moves the slot of a key to a new group, unless it is the first slot of its group."""
        slot = binascii.crc_hqx(key.encode(), 0) % 16384
        info = redis.Redis("127.0.0.1", self.ports[1]).info()
        assert isinstance(info, dict)
        for name, fields in info.items():
            if name.startswith("group") and isinstance(fields, dict):
                first, last = map(int, fields["slots"].split("-"))
                if first <= slot <= last:
                    option = f"--slot {slot}" if first < slot else ""
                    assert self.admin(f"group split {name.removeprefix('group')} {option}")
                    return
        raise LookupError(f"no group owns slot {slot}")


class Backlog:
    """One queue, from its first job to the report."""

    def __init__(self, library: Library, queue: str, jobs: int, size: int) -> None:
        self.library, self.queue, self.jobs, self.size = library, queue, jobs, size
        self.client = redis.Redis("127.0.0.1", int(PORTS[0]))
        self.ledger = Path(DIRECTORY, f"{queue}-{PORTS[0]}.ledger")
        self.ledger.write_text("")
        self.environment = os.environ | {
            "REDIS_URL": URL,
            "QUEUE": queue,
            "LEDGER": str(self.ledger),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }
        self.faults: Counter[str] = Counter()
        self.paused_seconds = 0.0

    def start(self, command: str, group: int | None = None) -> subprocess.Popen[bytes]:
        words = command.format(queue=self.queue, url=URL, workers=setting("WORKERS", 8)).split()
        here, environment = Path(__file__).parent, self.environment
        return subprocess.Popen(words, cwd=here, env=environment, stdout=2, process_group=group)

    def runs(self) -> int:
        """Each line of the ledger has ten bytes."""
        return self.ledger.stat().st_size // 10

    def pending(self) -> int:
        return self.library.pending(self.client, self.queue)

    def wait_for_progress(
        self, workers: subprocess.Popen[bytes], is_done: Callable[[], bool]
    ) -> None:
        before = self.runs()

        def has_progressed() -> bool:
            if workers.poll() is not None:
                raise ChildProcessError(f"the workers exited with status {workers.returncode}")
            return self.runs() > before or is_done()

        wait_for("another job runs", has_progressed)

    @contextlib.contextmanager
    def paused(self, workers: subprocess.Popen[bytes]) -> Iterator[None]:
        """Keeps the workers from emptying a short queue before the next fault is ready."""
        begun = time.monotonic()
        os.killpg(workers.pid, signal.SIGSTOP)
        yield
        os.killpg(workers.pid, signal.SIGCONT)
        self.paused_seconds += time.monotonic() - begun

    def inject(self, workers: subprocess.Popen[bytes], cluster: Cluster) -> None:
        # A short queue is empty before a split ends, so the splits come last.
        faults = ["kills"] * setting("KILLS", 4) + ["splits"] * setting("SPLITS", 1)
        for number, fault in enumerate(faults):
            victim, due = 2 + self.faults["kills"] % 2, self.jobs * number // (len(faults) + 1)
            while self.runs() <= due:
                self.wait_for_progress(workers, lambda: False)
            with self.paused(workers):
                cluster.restart()
                cluster.lead_all_groups(victim)
            self.wait_for_progress(workers, lambda: self.runs() >= self.jobs)
            if self.runs() >= self.jobs:
                return
            if fault == "kills":
                cluster.kill(victim)
            else:
                cluster.split(self.library.key.format(queue=self.queue))
            self.faults[fault] += 1

    def fill(self) -> bool:
        """Returns whether all producers have succeeded."""
        count = setting("PRODUCERS", 8)
        bounds = [self.jobs * part // count for part in range(count + 1)]
        producers = [
            self.start(f"{self.library.producer} {first} {end} {self.size}")
            for first, end in itertools.pairwise(bounds)
        ]
        statuses = [producer.wait() for producer in producers]
        return not any(statuses)

    def drain(self) -> tuple[bool, str]:
        """Returns whether all jobs have succeeded, and a summary."""
        title, problem = f"{self.jobs} jobs of {self.size} B", ""
        begun = time.monotonic()
        if not self.fill():
            return False, f"{title}: a producer failed"
        queued = time.monotonic()
        workers, cluster = self.start(self.library.workers, group=0), Cluster()
        try:
            if not IS_CONTROL:
                self.inject(workers, cluster)
            while not self.is_empty():
                self.wait_for_progress(workers, lambda: self.pending() == 0)
        except (TimeoutError, ChildProcessError) as error:
            problem = f" ({error})"
        finally:
            seconds = time.monotonic() - queued - self.paused_seconds - QUIET_SECONDS
            with contextlib.suppress(ProcessLookupError):
                os.killpg(workers.pid, signal.SIGKILL)
            cluster.restart()
        runs = Counter(self.ledger.read_text().split())
        lost, duplicated = self.jobs - len(runs), sum(count > 1 for count in runs.values())
        failed, pending = self.library.failed(self.client, self.queue), self.pending()
        return not (lost or failed or pending or problem), (
            f"{title}, {self.faults['kills']} kills, {self.faults['splits']} splits: {lost} lost, "
            f"{duplicated} duplicated, {failed} failed, {pending} pending, "
            f"{queued - begun:.0f} s to fill, {seconds:.0f} s to drain{problem}"
        )

    def is_empty(self) -> bool:
        """Whether the queue is empty, and the workers have had time to finish their jobs."""
        before = self.runs()
        with contextlib.suppress(redis.RedisError):
            is_empty = self.pending() == 0
            time.sleep(QUIET_SECONDS if is_empty else 0.2)
            return is_empty and self.runs() == before and self.pending() == 0
        return False


def main() -> None:
    # The workers have their own process group, which `drain` must kill.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    name = NAME.removesuffix("-backlog")
    sizes = {10: setting("JOBS", 100_000), 100_000: setting("LARGE_JOBS", 200)}
    results = [
        Backlog(LIBRARIES[name], f"{name}-{size}", jobs, size).drain()
        for size, jobs in sizes.items()
        if jobs > 0
    ]
    print("; ".join(summary for _, summary in results))
    sys.exit(not all(is_ok for is_ok, _ in results))


main()
