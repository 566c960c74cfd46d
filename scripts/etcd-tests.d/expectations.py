"""Compares the result of each of etcd's and Kubernetes' Go tests with exceptions.txt.

That file lists the tests that are not expected to pass. Each paragraph has a reason, followed by
indented lines of the form `fails|skips|omit FILE:TEST [MESSAGE]`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from fnmatch import fnmatchcase


class Outcome(Enum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    LEFT_OUT = "left out"
    # The test timed out, crashed before it reported a result, or did not start.
    UNFINISHED = "did not finish"


KEYWORDS = {"fails": Outcome.FAILED, "skips": Outcome.SKIPPED, "omit": Outcome.LEFT_OUT}


class InvalidExceptions(Exception):
    """exceptions.txt is malformed, or does not match the tests that were downloaded."""


@dataclass(frozen=True)
class Test:
    file: str
    name: str

    def __str__(self) -> str:
        return f"{self.file}:{self.name}"


@dataclass(frozen=True)
class Expectation:
    """An entry of exceptions.txt: the outcome that some tests must have, and the reason."""

    outcome: Outcome
    # A shell pattern for FILE:TEST or, to leave out whole files, for FILE.
    pattern: str = ""
    # A regular expression that must occur in the output of the test.
    message: str = ""
    reason: str = ""

    def omits_file(self, file: str) -> bool:
        return self.outcome is Outcome.LEFT_OUT and fnmatchcase(file, self.pattern)

    def matches(self, test: Test) -> bool:
        return self.omits_file(test.file) or fnmatchcase(str(test), self.pattern)

    def difference(self, outcome: Outcome, output: str) -> str:
        """Describes how a result differs from the expected one, or returns "" if it does not."""
        if outcome is not self.outcome:
            return f"{outcome.value} (expected: {self.outcome.value})"
        if not re.search(self.message, output):
            return f"{outcome.value}, but without the listed message: {self.message}"
        return ""


def parse(text: str) -> list[Expectation]:
    """Parses the text of exceptions.txt, and returns one entry for each indented line."""
    entries = []
    for paragraph in text.split("\n\n"):
        lines = [line for line in paragraph.splitlines() if not line.startswith("#")]
        reason = " ".join(line for line in lines if not line.startswith(" "))
        indented = "\n".join(line for line in lines if line.startswith(" "))
        # A line that is indented by eight spaces continues the previous line.
        for line in re.sub(r"\n {8}", " ", indented).splitlines():
            keyword, pattern, message = (line.split(maxsplit=2) + ["", "", ""])[:3]
            if keyword not in KEYWORDS or not pattern:
                raise InvalidExceptions(f"expected 'fails|skips|omit TEST', got: {line.strip()}")
            if not reason:
                raise InvalidExceptions(f"{pattern} has no reason")
            if keyword == "fails" and not message:
                raise InvalidExceptions(f"{pattern} needs the message that it fails with")
            entries.append(Expectation(KEYWORDS[keyword], pattern, message, reason))
    return entries


def match_to_tests(entries: list[Expectation], tests: list[Test]) -> dict[Test, Expectation]:
    """Returns the expectation for each test. A test that no entry matches must pass."""
    for entry in entries:
        if not any(map(entry.matches, tests)):
            raise InvalidExceptions(f"{entry.pattern} matches no test")
    expected = {}
    for test in tests:
        matching = [entry for entry in entries if entry.matches(test)]
        if len(matching) > 1:
            raise InvalidExceptions(f"{test} is listed more than once")
        expected[test] = matching[0] if matching else Expectation(Outcome.PASSED)
    return expected


def outcome_of(test: Test, status: int, output: str) -> Outcome:
    """Returns the outcome, from the exit status and output of a Go binary that ran this test."""
    reported = re.search(rf"^--- (PASS|FAIL|SKIP): {test.name} ", output, re.M)
    if not reported:
        return Outcome.UNFINISHED
    if status != 0 or reported[1] == "FAIL":
        return Outcome.FAILED
    # Go reports a pass even if subtests were skipped. Such a test counts as skipped here.
    return Outcome.SKIPPED if re.search(r"^ *--- SKIP: ", output, re.M) else Outcome.PASSED
