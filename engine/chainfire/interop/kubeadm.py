#!/usr/bin/env python3
"""Runs `kubeadm init phase preflight` with three ChainFire nodes as its external etcd.

    cargo build --release -p chainfire
    engine/chainfire/interop/kubeadm.py

Needs root, `ip`, openssl and kubeadm on PATH. Everything runs in a new network namespace, and
kubeadm can start no other program. CHAINFIRE overrides the binary, as for kubernetes.py."""

import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
from kubernetes import ENDPOINTS, Cluster  # noqa: E402

# The checks of the host, which is not a Kubernetes node. None concerns etcd.
IGNORED = ["KubeletVersion", "SystemVerification", "NumCPU", "Mem",
           "FileContent--proc-sys-net-ipv4-ip_forward", "FileExisting-losetup",
           "FileExisting-mount", "FileExisting-cp"]


def configuration(folder: pathlib.Path, version: str) -> str:
    api = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    node = {"name": "localhost", "criSocket": f"unix://{folder}/none.sock",
            "ignorePreflightErrors": IGNORED}
    etcd = {"endpoints": list(ENDPOINTS.values()), "caFile": f"{folder}/ca.pem",
            "certFile": f"{folder}/client.pem", "keyFile": f"{folder}/client.key"}
    return "\n---\n".join(map(json.dumps, [
        {**api, "kind": "InitConfiguration", "nodeRegistration": node,
         "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}},
        {**api, "kind": "ClusterConfiguration", "kubernetesVersion": version,
         "certificatesDir": f"{folder}/pki", "etcd": {"external": etcd}},
    ]))


def main() -> int:
    if sys.argv[1:] != ["--in-namespace"]:
        os.execvp("unshare", ["unshare", "-n", sys.executable, __file__, "--in-namespace"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    kubeadm = shutil.which("kubeadm") or sys.exit("no kubeadm on PATH: see the top of this file")
    version = subprocess.check_output([kubeadm, "version", "-o", "short"], text=True).strip()
    with tempfile.TemporaryDirectory(prefix="chainfire-kubeadm-", dir="/var/tmp") as name:
        folder = pathlib.Path(name)
        (folder / "kubeadm.yaml").write_text(configuration(folder, version))
        cluster = Cluster(folder, with_api=False)
        try:
            cluster.leader()
            # A dry run makes every check, and only omits the image pull, which needs a runtime.
            command = [kubeadm, "init", "phase", "preflight", "--dry-run", "--config=kubeadm.yaml"]
            variables = {"PATH": name, "KUBEADM_INIT_DRYRUN_DIR": name}
            code = subprocess.run(command, cwd=folder, env=variables).returncode
        finally:
            cluster.end()
    print(f"kubeadm {version}: preflight {'FAILED' if code else 'passed'}")
    return code


if __name__ == "__main__":
    sys.exit(main())
