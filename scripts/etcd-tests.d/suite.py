"""Finds etcd's tests in Debian's package, and compiles them with our cluster helper."""

from __future__ import annotations

import json
import os
import re
import subprocess
from pathlib import Path

from expectations import Entry, Test

HERE = Path(__file__).resolve().parent
WORK = Path("target/etcd-tests").resolve()
ETCD = Path(os.environ["GOPATH"], "src/go.etcd.io/etcd")
SOURCES = ETCD / "tests/integration"


def version() -> str:
    text = (ETCD / "api/version/version.go").read_text("utf-8")
    found = re.search(r'\bVersion\s+= "(.*)"', text)
    return found[1] if found else "of an unknown version"


def test_files() -> list[str]:
    return sorted(str(path.relative_to(SOURCES)) for path in SOURCES.rglob("*_test.go"))


def all_tests() -> list[Test]:
    declaration = re.compile(r"^func (?!TestMain\()((?:Test|Example)\w*)\(", re.M)
    return [Test(file, name) for file in test_files()
            for name in declaration.findall((SOURCES / file).read_text("utf-8"))]


def package_of(test: Test) -> Path:
    return (SOURCES / test.file).parent


def program_of(package: Path) -> Path:
    return WORK / "programs" / package.relative_to(SOURCES) / "test"


def build(tests: list[Test], entries: list[Entry]) -> None:
    """An overlay makes Go see other files than those on disk, so the package stays unchanged."""
    omitted = [file for file in test_files() if any(entry.omits_file(file) for entry in entries)]
    replaced = {str(SOURCES / file): "" for file in omitted}
    # Our cluster.go hides theirs, and our other files are added.
    replaced.update({str(SOURCES / path.name): str(path) for path in HERE.glob("helper/*.go")})
    overlay = WORK / "overlay.json"
    overlay.write_text(json.dumps({"Replace": replaced}))
    # Optimisation and debug information would cost more time than the tests spend computing.
    command = ["go", "test", "-c", "-vet=off", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w",
               f"-overlay={overlay}"]
    for package in sorted(set(map(package_of, tests))):
        subprocess.run([*command, "-o", str(program_of(package))], cwd=package, check=True)
