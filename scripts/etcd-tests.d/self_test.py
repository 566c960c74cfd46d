"""Tests how scripts/etcd-tests compares results with exceptions.txt, without Go or a cluster.

That file lists the tests that are not expected to pass. Each paragraph has a reason, followed by
indented lines of the form `fails|skips|omit FILE:TEST [MESSAGE]`.
"""

import unittest
from itertools import product
from pathlib import Path

from expectations import (Expectation, InvalidExceptions, Outcome, Test, match_to_tests,
                          outcome_of, parse)

TEST = Test("kv_test.go", "TestPut")
# The exit status and the output of a Go test binary, for each way in which a run can end.
RESULTS = {
    "pass": (0, "--- PASS: TestPut (1s)"),
    "skip": (0, "--- SKIP: TestPut (1s)"),
    "listed failure": (1, "too large\n--- FAIL: TestPut (1s)"),
    "other failure": (1, "no leader\n--- FAIL: TestPut (1s)"),
    "leak after the test": (1, "--- PASS: TestPut (1s)"),
    "timeout": (2, "too large\n    --- PASS: TestPut/a (1s)\npanic: test timed out"),
    "another test": (0, "--- PASS: TestPutTwice (1s)"),
    "no test": (0, "PASS"),
}


def expectation_from(exceptions: str) -> Expectation:
    """Returns what is expected of TEST if exceptions.txt has this content."""
    return match_to_tests(parse(exceptions), [TEST])[TEST]


class ExpectationsTest(unittest.TestCase):
    def test_each_entry_accepts_exactly_one_result(self) -> None:
        # For three of the RESULTS, the content of exceptions.txt that must accept only that result.
        exceptions = {"pass": "", "skip": f"A reason.\n    skips {TEST}",
                      "listed failure": f"A reason.\n    fails {TEST}\n        too large"}
        for expected, actual in product(exceptions, RESULTS):
            status, output = RESULTS[actual]
            outcome = outcome_of(TEST, status, output)
            accepted = not expectation_from(exceptions[expected]).difference(outcome, output)
            self.assertEqual(accepted, expected == actual, (expected, actual))

    def test_a_skipped_subtest_is_not_a_pass(self) -> None:
        output = "--- PASS: TestPut (0s)\n    --- SKIP: TestPut/a (0s)"
        self.assertEqual(outcome_of(TEST, 0, output), Outcome.SKIPPED)

    def test_omitting_one_test_keeps_its_file(self) -> None:
        for pattern in [str(TEST), TEST.file]:
            entry = expectation_from(f"Two\nlines.\n    omit {pattern}")
            self.assertEqual((entry.outcome, entry.reason), (Outcome.LEFT_OUT, "Two lines."))
            self.assertEqual(entry.omits_file(TEST.file), pattern == TEST.file)

    def test_invalid_entries_are_rejected(self) -> None:
        mistakes = {"no reason": "\n omit *", "no test": " omit", "unknown keyword": " breaks *",
                    "no message": " fails *", "no matching test": " omit x",
                    "listed twice": " omit *\n omit *"}
        for mistake, lines in mistakes.items():
            with self.subTest(mistake), self.assertRaises(InvalidExceptions):
                expectation_from(f"A reason.\n{lines}")

    def test_exceptions_txt_is_well_formed(self) -> None:
        self.assertTrue(parse(Path(__file__).with_name("exceptions.txt").read_text("utf-8")))


if __name__ == "__main__":
    unittest.main()
