"""List the flags, config keys, metrics and routes of a release."""

import os
import re
import subprocess
import tempfile
import tomllib

from harness import ROOT, run

# Tried in order until the program accepts one. Earlier values are accepted by fewer types.
SAMPLE_VALUES = ["text", "127.0.0.1:1,127.0.0.1:2", "127.0.0.1:1", "0..2", "2s", "1,2", "0.5", "2"]
SAMPLE_VALUES += ["true", "6", "65536", "4Gi"]
HIDDEN_SUBCOMMANDS = {"bench": ["node", "wal-open", "core-bare"]}

# Settings whose values are checked by the configuration loader, not by the argument parser.
FLAREDB_VALUES = {
    "cores": ["auto", "2"],
    "log_sync": ["auto", "dsync", "flush", "blocking"],
    "on_log_damage": ["fail", "isolate"],
    "on_wal_corruption": ["fail", "isolate", "repair"],
    "client_endpoint": ["node", "core"],
    "nodes": ["1=127.0.0.1:1/127.0.0.1:2,2=127.0.0.2:1/127.0.0.2:2"],
}


def command_lines(program, path=()):
    """Yield a command line for every subcommand, flag, positional argument and named value."""

    def accepted(args):
        done = subprocess.run([program, *args, "--help"], check=False, capture_output=True)
        return done.returncode == 0

    def examples(before, prefix, description):
        named = re.search(r"\[possible values: (.*?)]", description)
        values = named[1].split(", ") if named else SAMPLE_VALUES
        if (program.name, path) == ("flaredb", ("start",)):
            values = FLAREDB_VALUES.get(prefix.strip("-=").replace("-", "_"), values)
        elif named:
            values.append(",".join(values[:2]))
        lines = [args for value in values if accepted(args := [*before, prefix + value])]
        assert lines, f"no sample value fits {before} {prefix}"
        return lines if named else lines[:1]

    text = run(program, *path, "-h", env={**os.environ, "COLUMNS": "1000"})
    sections = dict(re.findall(r"^(\w+):\n((?: .*\n)+)", text, re.MULTILINE))

    def entries(section):
        parts = re.split(r"^ {2,6}(?=\S)", sections.get(section, ""), flags=re.MULTILINE)
        return [" ".join(part.split()) for part in parts[1:]]

    lines = [list(path)]
    for entry in entries("Arguments"):
        for _ in range(2 if entry.split()[0].endswith("...") else 1):
            lines = examples(lines[0], "", entry)
    yield from filter(None, lines)
    for entry in entries("Options"):
        short, long, value = re.match(r"(?:(-\w), )?(--[\w-]+)( <)?", entry).groups()
        if long != "--help" or not path:
            for flag in filter(None, (short, long)):
                yield from examples(path, f"{flag}=", entry) if value else [[*path, flag]]
    hidden = [] if path else HIDDEN_SUBCOMMANDS.get(program.name, [])
    for name in [entry.split()[0] for entry in entries("Commands")] + hidden:
        if name != "help":
            yield from command_lines(program, (*path, name))


def check_config_is_complete(program, path):
    """Compare each table with the keys that the program lists when it rejects an unknown key."""

    def tables(file):
        config = tomllib.loads(file.read_text())
        names = ("tls", "client_tls", "http_tls", "limits")
        named = {f"[{key}]": config[key] for key in names if key in config}
        return {"": config, "[[nodes]]": config["nodes"][0]} | named

    # A file cannot set a key together with its alias, or a password together with its file. The
    # files of earlier releases have those.
    own, others = tables(path), [tables(it) for it in path.parents[1].glob(f"*/{path.name}")]
    for header, table in own.items():
        with tempfile.NamedTemporaryFile("w") as file:
            print(f"{header}\nx = 1", file=file, flush=True)
            args = [program, "start", "--config", file.name]
            done = subprocess.run(args, check=False, capture_output=True, text=True)
        missing = set(re.findall(r"`(\w+)`", done.stderr.split("expected")[1]))
        missing -= {*table, *(key for other in others for key in other.get(header, ()))}
        assert not missing, f"{path} {header} lacks {missing}"
    return own[""]


def metric_lines(page):
    for name, kind in sorted(re.findall(r"^# TYPE (\S+) (\S+)", page, re.MULTILINE)):
        samples = "".join(re.findall(rf"^{name}(?:_bucket)?{{.*}}", page, re.MULTILINE))
        yield " ".join([name, kind, *sorted(set(re.findall(r'(\w+)="', samples)))])


def json_paths(value, path=""):
    if isinstance(value, list):
        for item in value:
            yield from json_paths(item, path)
    elif isinstance(value, dict):
        for key, item in value.items():
            if not key.isdigit():
                yield f"{path}.{key}"
                yield from json_paths(item, f"{path}.{key}")


def source_matches(commit, directory, pattern):
    """The servers do not list their routes, so those are read from the released source."""
    return run("git", "grep", "-hoP", pattern, commit, "--", directory, cwd=ROOT).split()
