"""Tests that only the listed results are accepted. It needs neither Go nor a cluster."""

import unittest
from itertools import product
from pathlib import Path

from expectations import InvalidList, Outcome, Test, assign, outcome_of, parse

TEST = Test("kv_test.go", "TestPut")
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


class ExpectationsTest(unittest.TestCase):
    def test_each_entry_accepts_exactly_one_result(self) -> None:
        lists = {"pass": "", "skip": f"Why.\n    skips {TEST}",
                 "listed failure": f"Why.\n    fails {TEST}\n        too large"}
        for listed, seen in product(lists, RESULTS):
            entry, (status, output) = assign(parse(lists[listed]), [TEST])[TEST], RESULTS[seen]
            difference = entry.difference(outcome_of(TEST, status, output), output)
            self.assertEqual(not difference, listed == seen, (listed, seen))

    def test_a_skipped_subtest_is_not_a_pass(self) -> None:
        output = "--- PASS: TestPut (0s)\n    --- SKIP: TestPut/a (0s)"
        self.assertEqual(outcome_of(TEST, 0, output), Outcome.SKIPPED)

    def test_omitting_one_test_keeps_its_file(self) -> None:
        for pattern in [str(TEST), TEST.file]:
            entry = assign(parse(f"Two\nlines.\n    omit {pattern}"), [TEST])[TEST]
            self.assertEqual((entry.outcome, entry.reason), (Outcome.LEFT_OUT, "Two lines."))
            self.assertEqual(entry.omits_file(TEST.file), pattern == TEST.file)

    def test_an_invalid_list_is_refused(self) -> None:
        for lines in ["\n omit *", " omit", " breaks *", " fails *", " omit x", " omit *\n omit *"]:
            with self.subTest(lines), self.assertRaises(InvalidList):
                assign(parse(f"Why.\n{lines}"), [TEST])

    def test_our_list_is_well_formed(self) -> None:
        self.assertTrue(parse(Path(__file__).with_name("exceptions.txt").read_text("utf-8")))


if __name__ == "__main__":
    unittest.main()
