#!/usr/bin/env -S python3 -B
"""Record the data formats and interfaces of a release for the `compat` tests.

Usage: generate.py COMMIT BIN_DIR

BIN_DIR contains flaredb, chainfire, bench and sim built from COMMIT. Output goes to
tests/compat/COMMIT/ in each of the four crates. The config.toml files there are inputs: this script
checks that they set every key of the release. Needs Python 3.11, GNU tar, fallocate and faketime.
"""

import sys
from pathlib import Path

from chainfire import record_chainfire
from flaredb import record_flaredb
from harness import ROOT, Cluster, write_lines
from interfaces import command_lines


def main(commit, binaries):
    servers = {"flaredb": record_flaredb, "chainfire": record_chainfire}
    for crate in map(ROOT.joinpath, ("engine/flaredb", "engine/chainfire", "engine/sim", "bench")):
        program, out = Path(binaries).resolve() / crate.name, crate / "tests/compat" / commit
        out.mkdir(exist_ok=True)
        if crate.name in servers:
            with Cluster(program) as cluster:
                servers[crate.name](cluster, commit, out)
        write_lines(out / "cli.txt", map(" ".join, command_lines(program)))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
