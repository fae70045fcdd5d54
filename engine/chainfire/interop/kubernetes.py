#!/usr/bin/env python3
"""Runs a Kubernetes API server on three ChainFire nodes while killing their leader repeatedly.

Clients create objects, increment counters by compare-and-swap, and watch. No acknowledged write may
be lost, the watch cache must match the store, and every counter and watch must be correct. While a
node is down, the API server must accept a write and then serve a consistent list from its cache.

    cargo build --release -p chainfire
    engine/chainfire/interop/kubernetes.py [SECONDS]

Needs kube-apiserver on PATH (Kubernetes' server binaries, or conda-forge's kubernetes-server) and
openssl. CHAINFIRE overrides the binary, by default target/release/chainfire."""

import collections
import http.client
import json
import os
import pathlib
import random
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

TOP = pathlib.Path(__file__).resolve().parents[3]
PROGRAM = os.environ.get("CHAINFIRE", str(TOP / "target/release/chainfire"))
API_PORT, CLIENT_PORT, PEER_PORT = 21443, 21379, 21479
ENDPOINTS = {i: f"https://127.0.0.1:{CLIENT_PORT + i}" for i in (1, 2, 3)}
OBJECTS = "/api/v1/namespaces/default/configmaps"
WRITERS = 12


class Cluster:
    """Three nodes that speak TLS with their clients, and optionally the API server."""

    def __init__(self, folder: pathlib.Path, with_api: bool = True) -> None:
        self.folder = folder
        self.certificates()
        nodes = "".join(
            f'[[nodes]]\nid = {i}\npeer = "127.0.0.1:{PEER_PORT + i}"\n'
            f'client = "127.0.0.1:{CLIENT_PORT + i}"\n'
            for i in (1, 2, 3)
        )
        tls = "".join(f'{name} = "{folder}/{file}"\n' for name, file in
                      {"cert": "store.pem", "key": "store.key", "ca": "ca.pem"}.items())
        settings = f'cluster = "kubernetes"\ndata = "{folder}"\n{nodes}[client_tls]\n{tls}'
        (folder / "node.toml").write_text(settings)
        self.nodes = {i: self.node(i) for i in (1, 2, 3)}
        self.api = [self.run("api", "kube-apiserver", *self.api_arguments())] if with_api else []

    def certificates(self):
        def openssl(*arguments):
            command = ["openssl", *arguments]
            subprocess.run(command, cwd=self.folder, check=True, capture_output=True)

        openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=authority",
                "-keyout", "ca.key", "-out", "ca.pem")
        openssl("genrsa", "-out", "accounts.key", "2048")
        (self.folder / "names").write_text("subjectAltName=IP:127.0.0.1")
        for name in ("store", "client"):
            openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}",
                    "-keyout", f"{name}.key", "-out", f"{name}.csr")
            openssl("x509", "-req", "-in", f"{name}.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
                    "-CAcreateserial", "-extfile", "names", "-out", f"{name}.pem")

    def api_arguments(self):
        (self.folder / "tokens").write_text("token,admin,admin,system:masters\n")
        endpoints = ",".join(ENDPOINTS.values())
        return [
            f"--etcd-servers={endpoints}", "--etcd-compaction-interval=10s",
            "--etcd-cafile=ca.pem",
            "--etcd-certfile=client.pem", "--etcd-keyfile=client.key",
            "--service-account-issuer=https://kubernetes.test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--token-auth-file=tokens", "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--disable-admission-plugins=ServiceAccount",
            "--bind-address=127.0.0.1", f"--secure-port={API_PORT}", "--cert-dir=api",
        ]

    def run(self, name, *command):
        log = open(self.folder / f"{name}.log", "ab")
        return subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def node(self, i):
        return self.run(f"node-{i}", PROGRAM, "start", "--config", "node.toml", "--node", str(i),
                        "--data", f"node-{i}")

    def leader(self) -> int:
        """Waits until every node answers and one leads, and returns its ID."""
        context = ssl._create_unverified_context()
        context.load_cert_chain(self.folder / "client.pem", self.folder / "client.key")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}),
                                             urllib.request.HTTPSHandler(context=context))
        for _ in range(600):
            try:
                pages = {i: opener.open(f"{url}/metrics").read() for i, url in ENDPOINTS.items()}
                return next(i for i, page in pages.items() if b"_is_leader 1\n" in page)
            except (OSError, StopIteration):
                time.sleep(0.1)
        sys.exit(f"no leader was elected; see {self.folder}")

    def kill_some(self, until: float) -> int:
        """Repeatedly kills the leader and starts it again. Returns the number of kills."""
        kills = 0
        while time.time() < until - 5:
            i = self.leader()
            self.nodes[i].kill()
            self.nodes[i].wait()
            kills += 1
            check_serving(f"kill-{kills}")
            self.nodes[i] = self.node(i)
            time.sleep(random.uniform(2, 4))
        return kills

    def end(self):
        for process in (*self.api, *self.nodes.values()):
            process.terminate()
            process.wait()


def connect(timeout=40):
    context = ssl._create_unverified_context()
    return http.client.HTTPSConnection("127.0.0.1", API_PORT, context=context, timeout=timeout)


def call(method, path, body=None, connection=None):
    connection = connection or connect()
    headers = {"Authorization": "Bearer token", "Content-Type": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    answer = connection.getresponse()
    text = answer.read()
    return answer.status, json.loads(text) if text.startswith(b"{") else {"text": text.decode()}


def check_serving(name: str) -> None:
    """Writes an object, and then lists a resource that has no events.

    The cache of that resource reaches the write's revision only through a progress notification."""
    for attempt in range(20):
        status, written = call("POST", OBJECTS, {"metadata": {"name": f"{name}-{attempt}"}})
        listed_status, idle = call("GET", "/api/v1/namespaces/default/secrets")
        if (status, listed_status) == (201, 200):
            versions = [int(it["metadata"]["resourceVersion"]) for it in (written, idle)]
            if versions[1] < versions[0]:
                sys.exit(f"a list at version {versions[1]} followed a write at {versions[0]}")
            return
        time.sleep(0.5)
    sys.exit("the API server does not serve while a node is down")


def lists_from_cache() -> int:
    """Returns how many consistent lists of secrets the watch cache has served."""
    series = r'_consistent_read_total\{fallback="false".*"secrets".*"true"\} (\d+)'
    return sum(map(int, re.findall(series, call("GET", "/metrics")[1]["text"])))


class Writer(threading.Thread):
    """Creates objects, and counts them in one more by compare-and-swap."""

    def __init__(self, number, until):
        super().__init__()
        self.number, self.until = number, until
        self.counter = f"counter-{number}"
        self.created, self.times, self.answers = set(), [], collections.Counter()
        self.counted = self.unsure = 0

    def run(self):
        counter = {"metadata": {"name": self.counter}, "data": {"n": "0"}}
        while call("POST", OBJECTS, counter)[0] not in (201, 409):
            time.sleep(0.1)
        connection, number = connect(), 0
        while time.time() < self.until:
            number += 1
            begun = time.time()
            try:
                self.step(f"{self.number}-{number}", connection)
            except (OSError, http.client.HTTPException) as error:
                self.answers[type(error).__name__] += 1
                self.unsure += 1
                connection = connect()
            self.times.append(time.time() - begun)

    def step(self, name, connection):
        thing = {"metadata": {"name": name}, "data": {"x": "y" * 200}}
        status, _ = call("POST", OBJECTS, thing, connection)
        self.answers[status] += 1
        if status == 201:
            self.created.add(name)
        status, counter = call("GET", f"{OBJECTS}/{self.counter}", None, connection)
        if status != 200:
            return
        counter["data"]["n"] = str(int(counter["data"]["n"]) + 1)
        status, _ = call("PUT", f"{OBJECTS}/{self.counter}", counter, connection)
        self.counted += status == 200
        self.unsure += status not in (200, 409)


class Watcher(threading.Thread):
    """Notes every object that appears."""

    def __init__(self, until):
        super().__init__()
        self.until, self.seen = until, collections.Counter()
        self.version = call("GET", f"{OBJECTS}?limit=1")[1]["metadata"]["resourceVersion"]

    def run(self):
        while time.time() < self.until:
            try:
                self.follow(connect(timeout=5))
            except OSError:
                pass  # It goes on from where it was.

    def follow(self, connection):
        path = f"{OBJECTS}?watch=1&allowWatchBookmarks=true&resourceVersion={self.version}"
        connection.request("GET", path, None, {"Authorization": "Bearer token"})
        for line in connection.getresponse():
            event = json.loads(line)
            if event["type"] == "ERROR":
                sys.exit(f"the watch ended: {event['object']}")
            about = event["object"]["metadata"]
            self.version = about["resourceVersion"]
            self.seen[about.get("name")] += event["type"] == "ADDED"
            if time.time() > self.until:
                return


def listed(query):
    """The objects with their versions, page after page."""
    found, rest = {}, ""
    while True:
        _, page = call("GET", f"{OBJECTS}?{query}{rest}")
        for item in page["items"]:
            about = item["metadata"]
            found[about["name"]] = (about["resourceVersion"], item.get("data"))
        rest = page["metadata"].get("continue")
        if not rest:
            return found
        rest = f"&continue={rest}"


def ready():
    try:
        return call("GET", "/readyz")[0] == 200
    except OSError:
        return False


def main():
    if shutil.which("kube-apiserver") is None:
        sys.exit("no kube-apiserver on PATH: see the top of this file")
    seconds = int(sys.argv[1]) if len(sys.argv) > 1 else 60
    folder = pathlib.Path(tempfile.mkdtemp(prefix="chainfire-kubernetes-", dir="/var/tmp"))
    cluster = Cluster(folder)
    try:
        late = time.time() + 60
        while not ready():
            if time.time() > late:
                sys.exit(f"the API server did not become ready; see {folder}/api.log")
            time.sleep(0.5)
        until = time.time() + seconds
        watcher, writers = Watcher(until + 10), [Writer(i, until) for i in range(WRITERS)]
        for thread in (watcher, *writers):
            thread.start()
        kills = cluster.kill_some(until)
        for thread in (*writers, watcher):
            thread.join()
        wrong = judge(watcher, writers, kills)
    finally:
        cluster.end()
    if wrong:
        sys.exit(f"FAILED: {'; '.join(wrong)}; logs and data are in {folder}")
    shutil.rmtree(folder)
    print("passed")


def judge(watcher, writers, kills):
    created = set().union(*(writer.created for writer in writers))
    answers = sum((writer.answers for writer in writers), collections.Counter())
    times = sorted(time for writer in writers for time in writer.times)
    print(f"{kills} leader kills, {len(created)} objects created, replies {dict(answers)}")
    middle, longest = times[len(times) // 2], times[-1]
    print(f"a round of three requests: median {middle:.3f} s, longest {longest:.2f} s")
    store, memory = listed("limit=500"), listed("resourceVersion=0")
    wrong = []
    print(f"consistent lists from the watch cache: {(cached := lists_from_cache())}")
    if not cached:
        wrong.append("the watch cache served no consistent list")
    if lost := created - store.keys():
        wrong.append(f"lost {sorted(lost)[:5]}")
    if store != memory:
        wrong.append("the API server's watch cache differs from the store")
    if unseen := {name for name in created if watcher.seen[name] != 1}:
        wrong.append(f"not watched exactly once: {sorted(unseen)[:5]}")
    for writer in writers:
        count = int(store[writer.counter][1]["n"])
        if not writer.counted <= count <= writer.counted + writer.unsure:
            sure, unsure = writer.counted, writer.unsure
            wrong.append(f"{writer.counter} is {count}: {sure} confirmed, {unsure} unsure")
    return wrong


if __name__ == "__main__":
    main()
