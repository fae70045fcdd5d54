"""Record ChainFire's fixtures."""

import base64
import json
import urllib.request

from harness import EARLY_RELEASES, NODES, http, wait_for, write_lines


def record_chainfire(cluster, commit, out):
    has_users, token = commit not in EARLY_RELEASES, ""

    def post(path, body, node=1):
        text = json.dumps(body, default=lambda data: base64.b64encode(data).decode())
        reply = http(cluster.client[node], f"/v3/{path}", text.encode(), token)
        return [json.loads(line) for line in reply.splitlines()]

    def call(path, node=1, **body):
        return post(path, body, node)[0]

    def snapshot(node):
        chunks = post("maintenance/snapshot", {}, node)
        return b"".join(base64.b64decode(chunk["result"]["blob"]) for chunk in chunks)

    def write(phase, lease):
        """Return the revision of the first write."""
        first = call("kv/put", key=b"history", value=phase + b"-1")["header"]["revision"]
        call("kv/put", key=b"history", value=phase + b"-2")
        call("kv/put", key=phase + b"/binary\0\xff", value=b"\0\xff\r\n")
        for offset, name in enumerate([b"/leased", b"/revoked", b"/expired"]):
            call("lease/grant", ID=lease + offset, TTL=3 if name == b"/expired" else 86_400)
            call("kv/put", key=phase + name, value=b"value", lease=lease + offset)
        call("lease/keepalive", ID=lease)
        call("lease/revoke", ID=lease + 1)
        wait_for(lambda: "kvs" not in call("kv/range", key=phase + b"/expired"))
        puts = [{"request_put": {"key": phase + b"/txn/%d" % n}} for n in range(3)]
        call("kv/txn", compare=[{"key": b"absent", "target": "VERSION"}], success=puts)
        call("kv/deleterange", key=phase + b"/txn/1", range_end=phase + b"/txn/3")
        return int(first)

    def enable_authentication() -> None:
        nonlocal token
        token = ""
        call("auth/enable")
        token = call("auth/authenticate", name="root", password="root-password")["token"]

    def write_users(phase: str) -> None:
        """Use every kind of change. The user `phase` may then read the keys under `phase/`."""
        deleted, prefix = f"deleted-{phase}", phase.encode()
        for name in (phase, deleted):
            call("auth/role/add", name=name)
            call("auth/user/add", name=name, password="old")
        call("auth/user/add", name=f"certificate-{phase}", options={"no_password": True})
        call("auth/user/changepw", name=phase, password=f"{phase}-password")
        for role in (phase, deleted, "root"):
            call("auth/user/grant", user=phase, role=role)
        call("auth/user/revoke", name=phase, role="root")
        call("auth/role/grant", name=phase, perm={"key": prefix + b"/", "range_end": prefix + b"0"})
        for key in (b"granted", b"history"):
            call("auth/role/grant", name=phase, perm={"permType": "READWRITE", "key": key})
        call("auth/role/revoke", role=phase, key=b"history")
        call("auth/role/delete", role=deleted)
        call("auth/user/delete", name=deleted)

    def start_all(nodes):
        for node in nodes:
            cluster.start(node, nodes)
        wait_for(lambda: all(call("kv/range", node, key=b"x") for node in nodes))

    start_all((*NODES, 4))
    wait_for(lambda: all("name" in member for member in call("cluster/member/list")["members"]))
    call("cluster/member/remove", ID=4)
    cluster.kill(4)
    wait_for(lambda: call("kv/range", key=b"x"))
    # Nodes dial stored peer addresses as well as configured ones. Nothing can listen on port 0.
    for node in NODES:
        call("cluster/member/update", ID=node, peerURLs=[f"http://127.0.0.{node}:0"])
    if has_users:
        call("auth/role/add", name="root")
        call("auth/user/add", name="root", password="root-password")
        call("auth/user/grant", user="root", role="root")
        enable_authentication()
        write_users("snapshot")
    first = write(b"snapshot", 10)
    call("kv/compaction", revision=first)
    # The WAL is truncated up to the older of two snapshots.
    for node in NODES * 2:
        call("lease/keepalive", node, ID=10)
        snapshot(node)
    if has_users:
        call("auth/disable")
        enable_authentication()
        write_users("tail")
    write(b"tail", 20)
    call("kv/compaction", revision=first + 1)
    call("cluster/member/add", peerURLs=["http://127.0.0.5:0"], isLearner=True)
    last = max(int(call("kv/range", node, key=b"x")["header"]["revision"]) for node in NODES)

    def exchange(path, **body):
        try:
            (reply,) = post(path, body)
        except urllib.error.HTTPError as error:
            reply = json.load(error)
        # These depend on the node and on the time.
        for key in ("header", "TTL"):
            reply.pop(key, None)
        return json.dumps([f"/v3/{path}", body, reply])

    # From the last compacted revision to the first future one; both ends are errors.
    revisions = range(first, last + 2)
    lines = [exchange("kv/range", key="AA==", range_end="AA==", revision=n) for n in revisions]
    lines += [exchange("lease/timetolive", ID=lease, keys=True) for lease in (10, 20)]
    if has_users:
        lines += [exchange("auth/user/list"), exchange("auth/role/list")]
        for name in ("snapshot", "tail"):
            lines += [exchange("auth/user/get", name=name), exchange("auth/role/get", role=name)]
    write_lines(out / "content.jsonl", [*lines, exchange("lease/leases")])
    cluster.capture()
    start_all(NODES)
    (cluster.fixture / "backup.db").write_bytes(snapshot(1))
    cluster.archive(out / "data.tar.gz")
