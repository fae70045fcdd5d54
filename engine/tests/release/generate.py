#!/usr/bin/env -S python3 -B
"""Record the data directories and backups of a release for the `compat` tests.

Usage: generate.py COMMIT BIN_DIR

BIN_DIR contains flaredb, chainfire and range_store_fixture built from COMMIT. The last is an
example of `engine`; up to 56e57234 it is called range_store, and must be renamed.

Output goes to tests/compat/COMMIT/ in each of the three crates. Needs GNU tar, fallocate and
faketime.
"""

import sys
from pathlib import Path

from chainfire import record_chainfire
from flaredb import record_flaredb
from harness import EARLY_RELEASES, ROOT, Cluster
from range_store import record_range_store


def output_directory(crate: str, commit: str) -> Path:
    out = ROOT / crate / "tests/compat" / commit
    out.mkdir(exist_ok=True)
    return out


def main(commit: str, binaries: Path) -> None:
    for server, record in {"flaredb": record_flaredb, "chainfire": record_chainfire}.items():
        with Cluster(binaries / server) as cluster:
            record(cluster, commit, output_directory(f"engine/{server}", commit))
    if commit not in EARLY_RELEASES:
        with Cluster(binaries / "range_store_fixture") as cluster:
            record_range_store(cluster, output_directory("engine", commit))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]).resolve())
