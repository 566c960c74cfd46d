"""Parses the options, collects the surface, and compares it with the stored lists."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path

import declared
from fixtures.cluster import Failure
from fixtures.programs import ROOT, Programs, add_programs_option, find_programs
from observed import Observer, field_paths
from scenarios import SCENARIOS, WITHOUT_SCENARIO

RELEASED = Path(__file__).with_name("released")


def collect(programs: Programs, tree: Path) -> tuple[set[str], list[str]]:
    """Returns the lines of the surface, and the problems that may have left it incomplete."""
    with Observer(programs) as cluster:
        lines = {*declared.commands_and_flags(cluster), *declared.inventory(cluster, tree),
                 *declared.chart_values(tree)}
        lines.update(declared.sidecar_settings(cluster, lines))
        commands = declared.with_prefix("command ", lines)
        cluster.observe(SCENARIOS, commands)
        wanted = commands | declared.documented_routes(tree)
        return lines | cluster.lines, cluster.problems + coverage_gaps(wanted, cluster.covered)


def coverage_gaps(wanted: set[str], covered: set[str]) -> list[str]:
    return [f"`{name}` needs an entry in SCENARIOS or WITHOUT_SCENARIO in surface.d/scenarios.py"
            for name in sorted(wanted - covered - set(WITHOUT_SCENARIO))]


def missing_lines(lines: set[str], released: dict[str, list[str]]) -> list[str]:
    """Returns a message for each released line that `lines` lacks, and for each empty list."""
    messages = [f"the list of {version} is empty" for version in released if not released[version]]
    messages += [f"{version} had, and this version lacks: {line}"
                 for version, stored in released.items() for line in stored if line not in lines]
    return messages if released else [f"{RELEASED} has no lists"]


def read_released() -> dict[str, list[str]]:
    return {path.stem: path.read_text().splitlines() for path in sorted(RELEASED.glob("*.txt"))}


def self_test() -> None:
    """Checks the parsers, and that the comparison detects the loss of a line of each kind."""
    released = read_released()
    lines = {line for stored in released.values() for line in stored}
    assert not missing_lines(lines, released)
    examples = {line.split()[0]: line for line in sorted(lines)}
    assert " ".join(examples) == "chart command flag inventory json metric route setting"
    for line in examples.values():
        messages = missing_lines(lines - {line} | {line + "_renamed"}, released)
        assert messages and all(message.endswith(line) for message in messages), line
    assert missing_lines(lines, {}) and missing_lines(lines, {"0.1.0": []})
    assert len(coverage_gaps({"paxos get", "paxos new", *WITHOUT_SCENARIO}, {"paxos get"})) == 1
    assert set(field_paths({"a": [{"b": None}, {"c": []}]})) == {".a", ".a[].b", ".a[].c"}
    text = "Flags:\n  -q, --quiet   unlike --loud\n      --ttl <T>\n          --other is prose\n"
    assert list(declared.flags_in(text)) == ["-q", "--quiet", "--ttl"]
    schema = {"definitions": {"key": {"properties": {"name": {}}}}, "properties": {
        "users": {"additionalProperties": {"allOf": [{"$ref": "#/definitions/key"}]}}}}
    assert set(declared.schema_paths(schema, schema)) == {".users", ".users.*.name"}


def main(description: str) -> int:
    parser = argparse.ArgumentParser(description=description,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--tree", type=Path, default=ROOT, metavar="DIR",
                        help="the checkout from which the programs were built, for its chart and "
                             "its manual (default: this checkout)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--print", action="store_true",
                      help="print the surface instead of checking it, to store it for a release")
    mode.add_argument("--self-test", action="store_true",
                      help="test this script; needs no programs")
    options = parser.parse_args()
    if options.self_test:
        self_test()
        print("surface: the self-test passed")
        return 0
    try:
        lines, problems = collect(find_programs(options.programs), options.tree)
    except (Failure, OSError) as error:
        sys.exit(f"surface: {error}")
    if not options.print:
        problems += missing_lines(lines, read_released())
    if problems:
        sys.exit("\n".join(f"surface: {problem}" for problem in problems))
    if options.print:
        print("\n".join(sorted(lines)))
    else:
        counts = Counter(line.split()[0] for line in sorted(lines))
        summary = ", ".join(f"{kind} {count}" for kind, count in counts.items())
        print(f"surface: nothing of {', '.join(read_released())} is missing ({summary})")
    return 0
