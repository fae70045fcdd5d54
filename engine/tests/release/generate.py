#!/usr/bin/env -S python3 -B
"""Record the data formats and interfaces of a release for the `compat` tests.

Usage: generate.py COMMIT BIN_DIR

BIN_DIR contains flaredb, chainfire, bench, sim and range_store_fixture built from COMMIT. The last
is an example of `engine`; up to 56e57234 it is called range_store, and must be renamed.

Output goes to tests/compat/COMMIT/ in each of the five crates. The config.toml files there are
inputs: this script checks that they set every key of the release. Needs Python 3.14, GNU tar,
fallocate and faketime.
"""

import sys
from pathlib import Path

from chainfire import record_chainfire
from flaredb import record_flaredb
from harness import EARLY_RELEASES, ROOT, Cluster, write_lines
from interfaces import command_lines
from range_store import record_range_store


def main(commit, binaries):
    servers = {"flaredb": record_flaredb, "chainfire": record_chainfire}
    for crate in map(ROOT.joinpath, ("engine/flaredb", "engine/chainfire", "engine/sim", "bench")):
        program, out = Path(binaries).resolve() / crate.name, crate / "tests/compat" / commit
        out.mkdir(exist_ok=True)
        if crate.name in servers:
            with Cluster(program) as cluster:
                servers[crate.name](cluster, commit, out)
        write_lines(out / "cli.txt", map(" ".join, command_lines(program)))
    if commit not in EARLY_RELEASES:
        out = ROOT / "engine/tests/compat" / commit
        out.mkdir(exist_ok=True)
        with Cluster(Path(binaries).resolve() / "range_store_fixture") as cluster:
            record_range_store(cluster, out)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
