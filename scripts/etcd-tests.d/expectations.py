"""Reads exceptions.txt, and compares the result of a test with its entry there."""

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


class InvalidList(Exception):
    """The list is malformed, or does not fit the tests that were fetched."""


@dataclass(frozen=True)
class Test:
    file: str
    name: str

    def __str__(self) -> str:
        return f"{self.file}:{self.name}"


@dataclass(frozen=True)
class Entry:
    outcome: Outcome
    pattern: str = ""
    message: str = ""
    reason: str = ""

    def omits_file(self, file: str) -> bool:
        return self.outcome is Outcome.LEFT_OUT and fnmatchcase(file, self.pattern)

    def matches(self, test: Test) -> bool:
        return self.omits_file(test.file) or fnmatchcase(str(test), self.pattern)

    def difference(self, outcome: Outcome, output: str) -> str:
        """Describes how a result differs from this entry. It is empty if they agree."""
        if outcome is not self.outcome:
            return f"{outcome.value} (expected: {self.outcome.value})"
        if not re.search(self.message, output):
            return f"{outcome.value}, but without the listed message: {self.message}"
        return ""


def parse(text: str) -> list[Entry]:
    entries = []
    for paragraph in text.split("\n\n"):
        lines = [line for line in paragraph.splitlines() if not line.startswith("#")]
        reason = " ".join(line for line in lines if not line.startswith(" "))
        indented = "\n".join(line for line in lines if line.startswith(" "))
        for line in re.sub(r"\n {8}", " ", indented).splitlines():
            keyword, pattern, message, *_ = *line.split(maxsplit=2), "", "", ""
            if keyword not in KEYWORDS or not pattern:
                raise InvalidList(f"expected fails, skips or omit, and a test: {line.strip()}")
            if not reason:
                raise InvalidList(f"{pattern} has no reason")
            if keyword == "fails" and not message:
                raise InvalidList(f"{pattern} needs the message that it fails with")
            entries.append(Entry(KEYWORDS[keyword], pattern, message, reason))
    return entries


def assign(entries: list[Entry], tests: list[Test]) -> dict[Test, Entry]:
    """Finds the entry of each test. A test without an entry must pass."""
    for entry in entries:
        if not any(map(entry.matches, tests)):
            raise InvalidList(f"{entry.pattern} matches no test")
    expected = {}
    for test in tests:
        matching = [entry for entry in entries if entry.matches(test)]
        if len(matching) > 1:
            raise InvalidList(f"{test} is listed more than once")
        expected[test] = matching[0] if matching else Entry(Outcome.PASSED)
    return expected


def outcome_of(test: Test, status: int, output: str) -> Outcome:
    """Reads the output of a Go test program that ran only this test."""
    reported = re.search(rf"^--- (PASS|FAIL|SKIP): {test.name} ", output, re.M)
    if not reported:
        return Outcome.UNFINISHED
    if status != 0 or reported[1] == "FAIL":
        return Outcome.FAILED
    # Go also reports a pass if the subtests skipped themselves.
    return Outcome.SKIPPED if re.search(r"^ *--- SKIP: ", output, re.M) else Outcome.PASSED
