"""Finds etcd's and Kubernetes' Go tests in Debian's source packages, and compiles them.

Our *helpers* are Go files that make the tests start our servers in place of etcd. exceptions.txt
lists the tests that are not expected to pass, and each `Expectation` is one of its entries.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from expectations import Expectation, Test
from scripts.fixtures.programs import ROOT

HERE = Path(__file__).resolve().parent
OUTPUT = ROOT / "target/etcd-tests"
GO_SOURCES = Path(os.environ["GOPATH"], "src")
TEST_DECLARATION = re.compile(r"^func (?!TestMain\()((?:Test|Example)\w*)\(", re.M)


@dataclass(frozen=True)
class Suite:
    """The tests of one other project."""

    name: str
    # The folder that holds the tests, and the patterns that select the test files in it.
    sources: Path
    file_patterns: tuple[str, ...]
    # Added in front of each file's path in test names, to tell the suites apart.
    prefix: str
    # The numbers of nodes in the clusters that the tests start.
    cluster_sizes: tuple[int, ...]
    # The Go file and the constant in it that hold the project's version.
    version_file: Path
    version_constant: str

    def version(self) -> str:
        text = self.version_file.read_text("utf-8")
        found = re.search(rf'\b{self.version_constant}\s+= "(.*)"', text)
        return found[1] if found else "of an unknown version"

    def files(self) -> dict[str, Path]:
        """Returns the path of each test file, by the name that the file has in exceptions.txt."""
        paths = sorted(path for glob in self.file_patterns for path in self.sources.glob(glob))
        return {f"{self.prefix}{path.relative_to(self.sources)}": path for path in paths}


ETCD = Suite(
    name="etcd",
    sources=GO_SOURCES / "go.etcd.io/etcd/tests/integration",
    file_patterns=("**/*_test.go",),
    prefix="",
    cluster_sizes=(1, 2, 3, 5),
    version_file=GO_SOURCES / "go.etcd.io/etcd/api/version/version.go",
    version_constant="Version",
)
KUBERNETES = Suite(
    name="Kubernetes",
    sources=GO_SOURCES / "k8s.io/apiserver/pkg/storage",
    file_patterns=("etcd3/*_test.go", "cacher/*_test.go"),
    prefix="kubernetes/",
    cluster_sizes=(1,),
    version_file=GO_SOURCES / "k8s.io/component-base/version/base.go",
    version_constant="DefaultKubeBinaryVersion",
)
SUITES = (ETCD, KUBERNETES)
# Each folder of our Go files, and the package that they are compiled into. A file of ours replaces
# the package's file of the same name, if there is one.
HELPERS = {"helper": ETCD.sources, "kubernetes-helper": KUBERNETES.sources / "etcd3/testserver"}
TEST_FILES = {name: path for suite in SUITES for name, path in suite.files().items()}


def all_tests() -> list[Test]:
    return [Test(file, name) for file, path in TEST_FILES.items()
            for name in TEST_DECLARATION.findall(path.read_text("utf-8"))]


def suite_of(test: Test) -> Suite:
    return KUBERNETES if test.file.startswith(KUBERNETES.prefix) else ETCD


def package_of(test: Test) -> Path:
    return TEST_FILES[test.file].parent


def binary_of(package: Path) -> Path:
    return OUTPUT / "programs" / package.relative_to(GO_SOURCES) / "test"


def write_overlay(expectations: list[Expectation]) -> Path:
    """Writes the file for Go's -overlay flag, which swaps source files without editing them."""
    # Go treats a file with an empty replacement as deleted.
    replacements = {str(path): "" for file, path in TEST_FILES.items()
                    if any(expectation.omits_file(file) for expectation in expectations)}
    for folder, package in HELPERS.items():
        for path in (HERE / folder).glob("*.go"):
            replacements[str(package / path.name)] = str(path)
    OUTPUT.mkdir(parents=True, exist_ok=True)
    overlay = OUTPUT / "overlay.json"
    overlay.write_text(json.dumps({"Replace": replacements}))
    return overlay


def build(tests: list[Test], expectations: list[Expectation]) -> None:
    """Compiles a test binary for each Go package that contains one of these tests."""
    # Optimisation and debug information are off, because they cost more time than they save.
    command = ["go", "test", "-c", "-vet=off", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w",
               f"-overlay={write_overlay(expectations)}"]
    for package in sorted(set(map(package_of, tests))):
        subprocess.run([*command, "-o", str(binary_of(package))], cwd=package, check=True)
