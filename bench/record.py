#!/usr/bin/env python3
"""Runs the commands of results.toml, and rewrites RESULTS.md and the README's figures.

Needs Python 3.14, a checkout without changes, and the peers on PATH (see README.md).
"""

import argparse
import json
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

BENCH = Path(__file__).resolve().parent
ROOT = BENCH.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
OUTPUT = TARGET / "results"
CHART = "groups-rate.svg"
# Built alone, flaredb has the features that its users get.
BUILDS = ["-p flaredb", "-p chainfire -p bench --features bench/peers"]
SERVERS = {
    "Redis": "redis-server",
    "Valkey": "valkey-server",
    "etcd": "etcd",
    "NATS": "nats-server",
}
# The start of the error that invalidates a round through no fault of its server.
CLIENT_BOUND = "the load generator was the bottleneck"
LOWER_BOUND_NOTE = (
    "≥ marks a rate that saturated the load generator: the server may be faster. "
    "A ratio with such a rate is also only a bound."
)
# The exit code of a suite that has ended, but has invalid rounds.
EXIT_INVALID = 2
CRATES = {
    "omnipaxos": "omnipaxos",
    "raft-rs": "raft",
    "raft-engine": "raft-engine",
    "okaywal": "okaywal",
}

Json = dict[str, Any]
# The median of each quantity, by its name and its system.
Figures = dict[tuple[str, str], float]


class AtLeast(float):
    """A rate that the load generator has limited."""


def output_of(*command: str | Path) -> str:
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def version_in(text: str) -> str:
    return str(re.findall(r"\d+\.\d+\.\d+", text)[0])


def describe_setup(data: Path) -> Json:
    """Returns the facts that the harness does not record. Exits if a peer is missing."""
    for program in [*SERVERS.values(), "dragonboat-node"]:
        if not shutil.which(program):
            sys.exit(f"{program} is not on PATH; see bench/README.md")
    bullmq = output_of("node", "--print", "require('bullmq/package.json').version")
    versions = {
        name: version_in(output_of(it, "--version")) for name, it in SERVERS.items()
    }
    modules = (BENCH / "dragonboat/go.mod").read_text()
    versions["dragonboat"] = version_in(modules.split("lni/dragonboat")[1])
    packages = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    locked = {package["name"]: package["version"] for package in packages}
    versions |= {name: locked[crate] for name, crate in CRATES.items()}
    versions["BullMQ"] = bullmq
    return {
        "head": output_of("git", "rev-parse", "HEAD"),
        "peers": ", ".join(f"{name} {version}" for name, version in versions.items()),
        "rust": version_in(output_of("rustc", "--version")),
        "file_system": output_of("df", "--output=fstype", data).split()[-1],
    }


def result_path(section: Json, number: int) -> Path:
    return OUTPUT / f"{section['name']}-{number}.json"


def run_command(line: str, data: Path, report: Path) -> bool:
    """Returns false if it failed for another reason than a saturated load generator."""
    words = [
        {"DIR": str(data), "CHARTS": str(OUTPUT)}.get(word, word)
        for word in shlex.split(line)[1:]
    ]
    report.unlink(missing_ok=True)
    command = [str(TARGET / "release/bench"), *words, "--json", str(report)]
    code = subprocess.run(command, cwd=ROOT, check=False).returncode
    if code == EXIT_INVALID and report.exists():
        errors = json.loads(report.read_text())["invalid"]
        return all(CLIENT_BOUND in error for error in errors)
    return code == 0


def measure(sections: list[Json], data: Path, resume: bool) -> None:
    if output_of("git", "status", "--porcelain", "-uno"):
        sys.exit(
            "the checkout has changes; commit them, so that the results name a commit"
        )
    setup, saved = describe_setup(data), OUTPUT / "setup.json"
    if resume and not (saved.exists() and json.loads(saved.read_text()) == setup):
        sys.exit(f"{OUTPUT} has no run of this commit and these peers; omit --resume")
    for packages in BUILDS:
        output_of("cargo", "build", "--release", *packages.split())
    if not resume:
        shutil.rmtree(OUTPUT, ignore_errors=True)
        OUTPUT.mkdir()
        saved.write_text(json.dumps(setup))
    failed = []
    for section in sections:
        for number, line in enumerate(section["commands"]):
            report = result_path(section, number)
            done = report.with_suffix(".done")
            if done.exists() or run_command(line, data, report):
                done.touch()
            else:
                failed.append(f"failed: {line}")
    if failed:
        advice = "--resume repeats these; --render leaves their invalid rounds out"
        sys.exit("\n".join([*failed, advice]))


def load(section: Json) -> list[Json]:
    paths = [result_path(section, it) for it in range(len(section["commands"]))]
    for path in paths:
        if not path.exists():
            sys.exit(f"{path} is missing; complete the run with --dir DIR --resume")
    return [json.loads(path.read_text()) for path in paths]


def is_client_bound(row: Json) -> bool:
    return (row["errors"]["first"] or "").startswith(CLIENT_BOUND)


def invalid_rounds(result: Json) -> list[str]:
    """Describes the rounds that have no figure, without the advice in their errors."""
    errors = result.get("invalid", [])
    if "rtt_ms" in result or result.get("lower_bounds"):
        errors = [error for error in errors if CLIENT_BOUND not in error]
    return [" ".join(error.split(";")[0].split()) for error in errors]


def deployed_figures(result: Json) -> Figures:
    """Names the rates of `bench deployed`. Exits if a server returned errors."""
    figures: Figures = {}
    for row in result["rows"]:
        what = row["row"] + (", per key" if result["order"] == "key" else "")
        who = row["system"] + (f" {row['groups']}" if row["groups"] else "")
        if is_client_bound(row) and row["per_second"]:
            figures[what, who] = AtLeast(row["per_second"])
        elif row["errors"]["count"] > 0:
            sys.exit(f"{what} of {who} failed: {row['errors']['first']}")
        else:
            figures[what, who] = row["per_second"]
            figures[f"{what}, p99", who] = row["p99_ms"]
        if row.get("per_cpu_second"):
            figures[f"{what}, per CPU-second", who] = row["per_cpu_second"]
    return figures


def figures_of(results: list[Json]) -> Figures:
    figures = {}
    for result in results:
        if "rtt_ms" in result:
            figures |= deployed_figures(result)
            continue
        rounds = {(it["what"], it["who"]): it["rounds"] for it in result["figures"]}
        figures |= {name: statistics.median(it) for name, it in rounds.items()}
        for bound in result.get("lower_bounds", []):
            name = bound["what"], bound["who"]
            rates = rounds.get(name, []) + bound["rounds"]
            figures[name] = AtLeast(statistics.median(rates))
    return figures


def digits(value: float) -> str:
    """Formats a figure with at least three significant digits."""
    return f"{value:,.0f}" if value >= 99.95 or value == 0 else f"{value:#.3g}"


def shown(value: float) -> str:
    return f"≥ {digits(value)}" if isinstance(value, AtLeast) else digits(value)


def ratio(ours: float, peers: list[float]) -> str:
    """Divides a figure by the largest of its peers, as they are printed."""
    first, second = (float(digits(it).replace(",", "")) for it in (ours, max(peers)))
    may_be_higher = isinstance(ours, AtLeast)
    may_be_lower = any(isinstance(it, AtLeast) for it in peers)
    if may_be_higher and may_be_lower:
        return "unknown"
    sign = "≥ " if may_be_higher else "≤ " if may_be_lower else ""
    return f"{sign}{first / second:.2f}"


def markdown_table(rows: list[list[str]], alignment: str) -> str:
    lines = ["| " + " | ".join(row) + " |" for row in rows]
    lines.insert(1, "|---|" + f"{alignment}|" * (len(rows[0]) - 1))
    return "\n".join(lines)


def render_table(table: Json, figures: Figures) -> str:
    rows = [[table["heading"], *(column[0] for column in table["columns"])]]
    if "ratio" in table:
        rows[0].append(table["ratio"][0])
    for label, *keys in table["rows"]:
        names = [
            (what.format(*keys), who.format(*keys)) for _, what, who in table["columns"]
        ]
        values = [figures.get(name) for name in names]
        if all(value is None for value in values):
            sys.exit(f"no figure for {names}")
        cells = ["" if value is None else shown(value) for value in values]
        for place, (what, who) in enumerate(names):
            if table.get("p99") and (f"{what}, p99", who) in figures:
                cells[place] += f" ({shown(figures[f'{what}, p99', who])})"
        if "ratio" in table:
            ours, *peers = (values[place] for place in table["ratio"][1:])
            theirs = [peer for peer in peers if peer]
            cells.append(ratio(ours, theirs) if ours and theirs else "")
        rows.append([label, *cells])
    for heading, *cells in zip(*rows):
        if not any(cells):
            sys.exit(f"no figure in the column {heading} of {table['heading']}")
    return markdown_table(rows, "--:")


def render_headline(plan: Json, figures: dict[str, Figures]) -> str:
    table = [["Workload", "Per second", "Compared with", "Per second", "Ratio"]]
    for label, section, what, who, peer_what, kind in plan["headline"]:
        ours = figures[section][what, who]
        peers = {
            name: figures[section][peer_what or what, system]
            for system, name in plan["peers"][kind].items()
        }
        theirs, peer = max((value, name) for name, value in peers.items())
        quotient = ratio(ours, list(peers.values()))
        table.append([label, shown(ours), peer, shown(theirs), quotient])
    return markdown_table(table, "---")


def render_section(section: Json, results: list[Json]) -> str:
    parts = [f"## {section['title']}", section["text"]]
    parts.append("\n".join(["```", *section["commands"], "```"]))
    tables = [render_table(it, figures_of(results)) for it in section["table"]]
    parts += tables
    parts += [LOWER_BOUND_NOTE] if any("≥" in it for it in tables) else []
    for result in results:
        reasons = invalid_rounds(result)
        parts += [f"An invalid round is left out: {it}." for it in reasons]
    parts += [section["notes"]] if "notes" in section else []
    return "\n\n".join(it.strip() for it in parts)


def render(plan: Json) -> None:
    results = {section["name"]: load(section) for section in plan["section"]}
    every = [result for some in results.values() for result in some]
    if len({result["machine"]["commit"] for result in every}) != 1:
        sys.exit("the results are of different commits")
    figures = {name: figures_of(some) for name, some in results.items()}
    setup = json.loads((OUTPUT / "setup.json").read_text())
    parts = [plan["introduction"].format(**every[0]["machine"], **setup)]
    for section in plan["section"]:
        parts.append(render_section(section, results[section["name"]]))
    readme = (ROOT / "README.md").read_text()
    old = re.findall(r"(?m)^\| Workload .*(?:\n\|.*)+", readme)[0]
    new = render_headline(plan, figures)
    (ROOT / "README.md").write_text(readme.replace(old, new))
    (BENCH / "RESULTS.md").write_text("\n\n".join(it.strip() for it in parts) + "\n")
    shutil.copyfile(OUTPUT / CHART, BENCH / CHART)


def measured_rows(table: Json, figures: Figures) -> list[list[str]]:
    """Returns the rows that have a figure in the first column, and names the others."""
    _, what, who = table["columns"][0]
    rows = []
    for label, *keys in table["rows"]:
        if (what.format(*keys), who.format(*keys)) in figures:
            rows.append([label, *keys])
        else:
            print(f"not measured: {table['heading']}: {label}", file=sys.stderr)
    return rows


def portable_command(result: Json) -> str:
    """Returns the command of a report without the paths of its machine."""
    line = re.sub(r" --(json|flaredb|valkey)[ =]\S+", "", result["machine"]["command"])
    return re.sub(r"--dir[ =]\S+", "--dir DIR", line)


def render_reports(section: Json, results: list[Json]) -> str:
    """Renders a section from reports that are not part of the page's run."""
    figures = figures_of(results)
    tables = [it | {"rows": measured_rows(it, figures)} for it in section["table"]]
    tables = [table for table in tables if table["rows"]]
    if not tables:
        sys.exit(f"the reports have no figure of the section {section['name']}")
    run = "commit `{commit}` on {date:.10}, with {processors}"
    runs = "; ".join(sorted({run.format(**it["machine"]) for it in results}))
    measured = {
        "text": f"{section['text']}\nMeasured separately: {runs}.",
        "commands": [portable_command(result) for result in results],
        "table": tables,
    }
    return render_section(section | measured, results)


def replace_section(plan: Json, name: str, reports: list[Path]) -> None:
    sections = {section["name"]: section for section in plan["section"]}
    if name not in sections:
        sys.exit(f"results.toml has no section {name}; it has {', '.join(sections)}")
    results = [json.loads(report.read_text()) for report in reports]
    page = BENCH / "RESULTS.md"
    introduction, *old = re.split(r"(?m)^(?=## )", page.read_text())
    texts = {text.splitlines()[0].removeprefix("## "): text for text in old}
    texts[sections[name]["title"]] = render_reports(sections[name], results)
    titles = [it["title"] for it in sections.values() if it["title"] in texts]
    ordered = [texts.pop(title) for title in titles]
    parts = [introduction, *ordered, *texts.values()]
    page.write_text("\n\n".join(it.strip() for it in parts) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--dir", type=Path, help="directory on the disk under test")
    mode.add_argument(
        "--render", action="store_true", help="use the last run, in target/results"
    )
    mode.add_argument(
        "--section",
        nargs="+",
        metavar=("NAME", "REPORT"),
        help="rewrite one section of RESULTS.md from files written by --json",
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="with --dir, skip the commands that the last run has completed",
    )
    arguments = parser.parse_args()
    if arguments.resume and not arguments.dir:
        parser.error("--resume needs --dir")
    plan = tomllib.loads((BENCH / "results.toml").read_text())
    if arguments.section:
        name, *reports = arguments.section
        replace_section(plan, name, [Path(report) for report in reports])
        return
    if not arguments.render:
        measure(plan["section"], arguments.dir.resolve(), arguments.resume)
    render(plan)


if __name__ == "__main__":
    main()
