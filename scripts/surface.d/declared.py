"""Collects the parts of the surface that need no running node."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
from pathlib import Path
from typing import Any, Iterable, Iterator

from fixtures.cluster import WAIT_SECONDS, Failure, LocalCluster

BAD_SETTINGS = 78

# Flags that `--help` does not list. Each is present if these arguments cause no usage error.
UNLISTED_FLAGS = {
    "paxos -F": "-F missing help",
    "paxos --to": "-F missing --to n1 help",
    "paxos --socket": "--socket missing help",
    "paxos --cluster": "--cluster test help",
    "paxos --version": "--version",
    "paxos -V": "-V",
    "paxos node --config": "node --config missing",
}


def with_prefix(prefix: str, lines: Iterable[str]) -> set[str]:
    """Returns the rest of each line that starts with `prefix`."""
    return {line[len(prefix):] for line in lines if line.startswith(prefix)}


def flags_in(help_text: str) -> Iterator[str]:
    for flags in re.findall(r"^ {2,6}((?:-\w, )?--?\w[\w-]*)", help_text, re.M):
        yield from flags.split(", ")


def commands_and_flags(cluster: LocalCluster) -> Iterator[str]:
    programs = {"paxos": cluster.programs.paxos, "paxos-ctl": cluster.programs.ctl}
    # `paxos --help` lists only the client's commands.
    pending = ["paxos", "paxos sidecar", "paxos-ctl"]
    for command in pending:
        program, *words = command.split()
        text = cluster.output(programs[program], *words, "--help")
        yield f"command {command}"
        yield from (f"flag {command} {flag}" for flag in flags_in(text))
        if program == "paxos" and words:
            # An action such as `lease grant` has no help of its own, but only a line of usage.
            actions = re.findall(rf"^  ({command} [a-z][a-z-]*)\b", text, re.M)
            yield from (f"command {action}" for action in actions)
        else:
            names = re.findall(r"^  ([a-z][a-z0-9-]*) {2,}\S", text, re.M)
            pending += [f"{command} {name}" for name in names
                        if (program, name) != ("paxos-ctl", "help")]
    for flag, arguments in UNLISTED_FLAGS.items():
        binary = programs[flag.split()[0]]
        with contextlib.suppress(Failure):
            cluster.output(binary, *arguments.split(), statuses=[0, BAD_SETTINGS])
            yield f"flag {flag}"


def manual(tree: Path) -> str:
    return "\n".join(path.read_text() for path in sorted(tree.glob("docs/**/*.md")))


def documented_routes(tree: Path) -> set[str]:
    """Returns the sidecar's routes that the manual lists, such as `GET /v1/kv/KEY`."""
    routes = re.findall(r"`((?:GET|PUT|POST|DELETE) /v1/[a-z/]+[A-Z]*)[?`]", manual(tree))
    return {f"sidecar {route}" for route in routes}


def inventory(cluster: LocalCluster, tree: Path) -> Iterator[str]:
    """Yields the variables and groups that paxos-ctl recognises.

    paxos-ctl cannot list them, so every likely name in the manual and the sources is tried.
    """
    text = manual(tree) + "".join(path.read_text() for path in tree.glob("src/**/desired/*.rs"))
    ours = sorted(set(re.findall(r"\bpaxos_\w+", text)))
    ansibles = sorted(set(re.findall(r"\bansible_[a-z_]+", text)))

    def rejected(names: list[str], template: str) -> set[str]:
        """Writes a line for each name into a group without hosts, where values have no effect."""
        header = ["all:", "  hosts:", "    n1: {paxos_cluster: test, paxos_id: 1, "
                  "ansible_connection: local}", "unused:", "  vars:"]
        # The last name must be rejected, which shows that paxos-ctl has reported all lines.
        names = [*names, "paxos_no_such_name"]
        path = cluster.folder / "names.yaml"
        path.write_text("\n".join(header + [template.format(name) for name in names]))
        report = cluster.output(cluster.programs.ctl, "plan", "-i", path, "--json",
                                statuses=[BAD_SETTINGS])
        numbers = re.findall(r"names\.yaml:(\d+):", report)
        found = {name for number, name in enumerate(names, len(header) + 1)
                 if str(number) in numbers}
        if names[-1] not in found:
            raise Failure(f"paxos-ctl did not report the unknown name {names[-1]}: {report}")
        return found

    variable = "    {}: 1"
    yield from (f"inventory {name}" for name in set(ours) - rejected(ours, variable))
    yield from (f"inventory group {name}" for name in set(ours) - rejected(ours, "{}:"))
    # paxos-ctl ignores Ansible's other variables, but rejects a misspelling of one that it reads.
    misspelt = rejected([name.upper() for name in ansibles], variable)
    yield from (f"inventory {name}" for name in ansibles if name.upper() in misspelt)


def schema_paths(schema: Any, root: Any, path: str = "") -> Iterator[str]:
    """Yields the properties of a JSON schema. `*` stands for a key that the user chooses."""
    if not isinstance(schema, dict):
        return
    if "$ref" in schema:
        target = root
        for part in schema["$ref"].split("/")[1:]:
            target = target[part]
        yield from schema_paths(target, root, path)
    for part in schema.get("allOf", []) + schema.get("anyOf", []) + schema.get("oneOf", []):
        yield from schema_paths(part, root, path)
    for name, part in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from schema_paths(part, root, f"{path}.{name}")
    yield from schema_paths(schema.get("additionalProperties"), root, f"{path}.*")
    yield from schema_paths(schema.get("items"), root, f"{path}[]")


def chart_values(tree: Path) -> Iterator[str]:
    """Yields the values in the chart's schema. Helm rejects all other values."""
    schema = json.loads((tree / "k8s/chart/values.schema.json").read_text())
    yield from (f"chart {path[1:]}" for path in schema_paths(schema, schema))


def sidecar_settings(cluster: LocalCluster, lines: set[str]) -> list[str]:
    """Returns a line for each flag of `paxos sidecar` that is also a key of its settings file."""
    found = []
    for flag in with_prefix("flag paxos sidecar --", lines):
        key = flag.replace("-", "_")
        # The sidecar does not start with this file. It reports the first key that it does not know.
        (cluster.folder / "sidecar.yaml").write_text(f"{key}: x\nzz_unknown: x\n")
        command = [str(cluster.programs.paxos), "sidecar", "--config", "sidecar.yaml"]
        result = subprocess.run(command, cwd=cluster.folder, env=cluster.env, text=True,
                                capture_output=True, timeout=WAIT_SECONDS)
        if "zz_unknown" in result.stderr:
            found.append(f"setting sidecar {key}")
    return found
