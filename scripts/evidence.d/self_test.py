"""Tests scripts/evidence, by running a copy of it in a small temporary git repository.

In that repository, every program that the script calls is replaced by stand-in.sh, which prints
fixed figures. The numbers that the tests expect are sums of those figures. The stand-in simulator
has two planted bugs: `easy`, and `hard`, which only its special fault schedule finds.

A *part* is one check, such as `sim`, and is executed in several *runs*. Seeds start at a multiple
of 1,000,000, so a pattern such as `when="04000.."` selects the run that starts 4,000 seeds later.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

from collect import CANNOT_RUN, FAILED, RESULTS, USAGE
from parts import PLAIN_CHECKS, RELEASES
from table import BEGIN, END, PAGE

HERE = Path(__file__).resolve().parent
PARTS = "scripts/evidence.d/parts.py"
PROGRAMS = ["scripts/sim", "scripts/soak", "scripts/nemesis", "scripts/etcd-differential",
            "scripts/upgrade", "scripts/mixed-programs", "scripts/mixed-controllers",
            "scripts/etcd-tests", "scripts/operations", "scripts/instructions", ".ci/run",
            "target/cargo", "target/sim/planted/paxos-sim",
            "scripts/kubernetes", *(f"scripts/{script}" for script in PLAIN_CHECKS)]
# The table has 17 rows besides the plain checks.
ROWS = 17 + len(PLAIN_CHECKS)
OLDEST_RELEASE, NEWEST_RELEASE = list(RELEASES)[0], list(RELEASES)[-1]


class EvidenceTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        self.env = {"PATH": f"{self.root}/target:{os.environ['PATH']}", "HOME": str(self.root)}
        for folder in "evidence.d", "sourced.d":
            shutil.copytree(HERE.with_name(folder), self.root / "scripts" / folder)
        (self.root / RESULTS).unlink(missing_ok=True)
        for script in "evidence", "build-old-release":
            shutil.copy(HERE.with_name(script), self.root / "scripts")
        self.shell("git init -q; mkdir -p .ci src target/sim/planted; echo target >.gitignore")
        (self.root / PAGE).parent.mkdir(parents=True)
        for program in PROGRAMS:
            shutil.copy(HERE / "stand-in.sh", self.root / program)
        (self.root / PAGE).write_text(f"before\n{BEGIN}\n{END}\nafter\n")
        # Tags stand in for the hashes of the releases.
        for commit in RELEASES.values():
            self.commit("src/lib.rs")
            self.shell(f"git tag {commit}")
        self.commit("src/lib.rs")

    def shell(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.root, env=self.env, check=True)

    def commit(self, path: str) -> None:
        """Appends a line to a file, and commits it."""
        self.shell(f"echo x >>{path}; git add .; git -c user.name=t -c user.email=t commit -qm t")

    def page_after(self, flags: str, status: int = 0, when: str = "", then: str = "") -> str:
        """Runs scripts/evidence, checks its exit status, and returns the page with the table.

        A stand-in whose command line contains `when` first runs the shell code `then`. Afterwards,
        `self.calls` has the command lines of all stand-ins that ran.
        """
        (self.root / "target/calls").write_text("")
        result = subprocess.run(["scripts/evidence", *flags.split()], cwd=self.root, text=True,
                                env={**self.env, "WHEN": when, "THEN": then}, capture_output=True)
        self.assertEqual(result.returncode, status, result.stderr)
        self.calls = (self.root / "target/calls").read_text()
        return (self.root / PAGE).read_text()

    def saved_runs(self, part: str) -> Any:
        return json.loads((self.root / RESULTS).read_text())[part]

    def test_all_parts_run_once_and_are_added_up(self) -> None:
        page = self.page_after("--generated-runs 2")
        for text in ["before\n", "20,000 clean: 7,000 ack", "| 2 bugs | 2 found |\n",
                     "1 found; 1 missed in 1,000 seeds |", "1,200 states", "3 full disks",
                     "| 30 minutes | 12 faults", "in 100,000 requests", "\nafter\n"]:
            self.assertIn(text, page)
        self.assertEqual(self.page_after("--generated-runs 2"), page)
        self.assertEqual(self.calls, "")

    def test_a_short_check_shows_its_size_and_can_be_extended(self) -> None:
        page = self.page_after("sim --seeds 30 --release model --without-deep")
        self.assertRegex(page, r"(?s)\| 30 seeds \| .* but `deep`")
        self.assertEqual((page.count("not run"), page.count("dist")), (ROWS - 2, 0))
        self.assertRegex(self.page_after("sim --seeds 50"), "(?s)`dist` or `release`.*50 clean")
        # Only the seeds 30 to 49 of the block were added.
        self.assertRegex(self.calls, r"030\.\.\d+050 ")

    def test_health_reports_its_longest_outage_and_needs_the_final_line(self) -> None:
        self.assertIn("| 3 nodes | 2 faults; at most 5.1 s", self.page_after("health"))
        self.page_after("health --with-witness", FAILED,
                        when="--nodes 5", then="echo service, 0 locks lost; exit")
        self.assertIn("3 and 5 nodes | 4 faults; at most 5.1 s", self.page_after("health --retry"))

    def test_generated_runs_are_counted_and_a_failure_shows_its_seed(self) -> None:
        page = self.page_after("generated-health --generated-runs 3", FAILED,
                               when="001 --programs", then="echo seed 1001 failed; exit 1")
        self.assertRegex(page, "3 seeds .*seed 1001.*2 passed; 4 of 4 outages .* within 4.5 s")

    def test_simulated_faults_are_counted_and_a_failure_shows_its_seed(self) -> None:
        page = self.page_after("generated-sim --generated-seeds 600", FAILED,
                               when="200..", then="echo 'seed 207: [margin] at 9.0 s'; exit 1")
        self.assertRegex(page, r"600 seeds .*seed 207\. .* 400 passed; 16 of 18 outages")

    def test_sequences_are_counted_and_a_failure_shows_its_seed(self) -> None:
        page = self.page_after("operations --sequences 45", FAILED, when="020 --runs",
                               then="echo seed 26 passed; echo seed 27 failed; exit 1")
        self.assertRegex(page, r"45 seeds .*: seed 27\. The other runs: 25 passed")
        self.assertIn("| 45 passed", self.page_after("operations --sequences 45 --retry"))

    def test_every_missed_bug_is_named_below_the_table(self) -> None:
        page = self.page_after("ordinary --ordinary-seeds 1", when="--list",
                               then="seq -f 'bug hard%g' 6")
        names = "".join(f", `hard{number}`" for number in range(1, 7))
        self.assertIn(f"|\n\nOrdinary histories missed: `hard`{names}.\n\n{END}", page)

    def test_a_bug_that_two_runs_have_found_counts_once(self) -> None:
        # The first run fails, the second finds the bug, and so does the retry of the first.
        self.page_after("hunt", FAILED, when="025 --hunt hard",
                        then="echo the program itself fails at seed 3")
        self.assertIn("| 2 bugs | 2 found |", self.page_after("hunt --retry"))

    def test_each_release_is_built_once_from_its_own_sources(self) -> None:
        count = len(RELEASES)
        page = self.page_after("upgrade mixed-programs mixed-controllers")
        for result in (f"{40 * count} concurrent writes", f"{12 * count} combinations",
                       f"{7 * count} interrupted deployments"):
            self.assertIn(f"with {NEWEST_RELEASE} | {result}", page)
        self.assertEqual(self.calls.count("cargo build"), count)
        # The fake build copies src/lib.rs, so the "program" of the Nth release has N lines.
        programs = re.findall(r"^(?:upgrade|mixed-\w+) (\S+)", self.calls, re.M)
        release_numbers = [Path(program).read_text().count("\n") for program in programs]
        self.assertEqual(release_numbers, 3 * [*range(1, count + 1)])
        self.commit("src/lib.rs")
        self.page_after("upgrade")
        self.assertEqual((self.calls.count("upgrade"), self.calls.count("cargo build")), (count, 0))

    def test_a_result_keeps_its_release_when_the_releases_change(self) -> None:
        self.page_after("upgrade kubernetes")
        self.shell(f"sed -i 's/^RELEASES = .*/RELEASES = dict(next=\"HEAD\")/' {PARTS}")
        self.commit("test.rs")
        for part in "upgrade", "kubernetes":
            page = self.page_after(f"--table {part}", FAILED)
            self.assertEqual(page.count(f"with {NEWEST_RELEASE} |"), 2)
        page = self.page_after("upgrade kubernetes")
        self.assertEqual(page.count("with next |"), 2)
        self.assertNotIn(f"with {NEWEST_RELEASE}", page)

    def test_a_release_that_cannot_be_built_is_not_a_failed_check(self) -> None:
        self.page_after("upgrade", CANNOT_RUN, when="cargo build", then="exit 101")
        self.shell(f"git tag -d {RELEASES[NEWEST_RELEASE]} >/dev/null")
        self.assertEqual(self.page_after("upgrade", CANNOT_RUN).count("not run"), ROWS)

    def test_a_lost_quorum_is_a_failure_and_not_a_skipped_run(self) -> None:
        for script in "upgrade", "mixed-programs", "mixed-controllers":
            page = self.page_after(script, FAILED, when=script, then="exit 69")
            self.assertIn("exit status 69", page)

    def test_a_failure_shows_its_release(self) -> None:
        # $1 is the old release's program, which is the single line "x" only for the first release.
        fail_first_release = '[ "$(cat "$1")" != x ] || exit 1'
        page = self.page_after("upgrade", FAILED, when="upgrade", then=fail_first_release)
        self.assertIn(f"1 run FAILED**: with {OLDEST_RELEASE} exit status 1", page)
        page = self.page_after("mixed-programs", FAILED, when="mixed", then="exit")
        self.assertIn("no count of", page)

    def test_etcds_tests_are_counted_and_unexpected_results_are_listed(self) -> None:
        # Let the build pass, which is the only call with one argument (--build).
        fail_after_build = "[ $# = 1 ] || { echo UNEXPECTED a.go:TestB passed; exit 1; }"
        page = self.page_after("etcd-tests", FAILED, when="etcd", then=fail_after_build)
        self.assertIn("FAILED**: `a.go:TestB` |", page)
        page = self.page_after("etcd-tests --retry")
        self.assertRegex(page, "etcd: 9 passed; [^.]* 3 failed, 2 skipped [^.]* 4 did not run")
        self.assertRegex(page, "Kubernetes: 18 passed; .* 5 failed, 6 skipped .* 0 did not run")

    def test_kubernetes_tests_must_print_their_own_summary(self) -> None:
        only_etcd = "echo etcd 3.5: 9 passed, 3 failed, 2 skipped, 4 left out; exit"
        page = self.page_after("etcd-tests", FAILED, when="etcd", then=only_etcd)
        self.assertIn("no count of Kubernetes passed", page)

    def test_a_plain_check_shows_which_run_failed(self) -> None:
        page = self.page_after("sites", FAILED, when="sites stay", then="exit 1")
        self.assertIn("FAILED**: `sites stay` exit status 1. The other runs: passed", page)
        self.assertIn("`sites move`, `sites stay` | passed", self.page_after("sites --retry"))

    def test_a_kill_loses_only_one_run(self) -> None:
        kill_evidence, kill_stand_in = "kill -9 $PPID", "kill -9 $$"
        page = self.page_after("sim", -signal.SIGKILL, when="04000..", then=kill_evidence)
        self.assertIn("| 4,000 clean", page)
        page = self.page_after("sim", CANNOT_RUN, when="06000..", then=kill_stand_in)
        self.assertIn("| 6,000 clean", page)
        self.assertIn("| 20,000 clean", self.page_after("sim"))
        # Only the 14,000 missing seeds were run, in runs of 2,000.
        self.assertEqual(self.calls.count("--seeds"), 7)
        page = self.page_after("hunt", -signal.SIGKILL, when="hard", then=kill_evidence)
        self.assertIn("1 found; 1 not hunted", page)

    def test_a_failure_stays_in_the_table(self) -> None:
        self.page_after("sim", FAILED, when="04000..", then="echo seed 7 failed: x; exit 1")
        page = self.page_after("sim --seeds 1", FAILED)
        self.assertIn("FAILED**: seed 7. The other runs: 18,000 clean", page)
        self.assertIn("| 20,000 clean", self.page_after("sim --retry"))
        self.assertEqual(sum(run["earlier_failures"] for run in self.saved_runs("sim")), 1)

    def test_missing_output_a_missed_bug_and_a_failure_without_the_bug_do_not_pass(self) -> None:
        page = self.page_after("differential", FAILED, when="etcd", then="exit")
        self.assertIn("no count of requests", page)
        self.page_after("hunt --hunt-seeds 9", FAILED,
                        when="hard", then="echo hard MISSED by 1; exit 1")
        self.page_after("ordinary", FAILED,
                        when="hard", then="echo the program itself fails at seed 3")

    def test_a_part_that_cannot_run_is_shown_as_not_run(self) -> None:
        self.page_after("soak", CANNOT_RUN, when="--no-run", then="exit 101")
        page = self.page_after("nemesis", CANNOT_RUN, when="nemesis", then="exit 69")
        self.assertEqual(page.count("not run"), ROWS)

    def test_results_are_resumed_in_another_clone_while_src_is_unchanged(self) -> None:
        self.page_after("sim --seeds 30")
        self.commit("test.rs")
        shutil.rmtree(self.root / "target/evidence")
        self.assertIn("50 clean", self.page_after("sim --seeds 50"))
        self.assertRegex(self.calls, r"030\.\.\d+050 ")

    def test_a_result_keeps_its_commit_until_its_part_runs_again_with_new_seeds(self) -> None:
        self.page_after("sim --seeds 1 operations --sequences 1")
        [simulator], operations = self.saved_runs("sim"), self.saved_runs("operations")
        [old_seeds] = re.findall(r"--seeds \S+", self.calls)
        self.commit("src/lib.rs")
        page = self.page_after("sim --seeds 1")
        self.assertEqual(self.saved_runs("operations"), operations)
        self.assertNotEqual(self.saved_runs("sim")[0]["commit"], simulator["commit"])
        self.assertNotIn(old_seeds, self.calls)
        self.assertRegex(page, r"(?s)\| 1 clean.*\| 1 passed")

    def test_the_table_alone_fails_if_results_are_missing(self) -> None:
        self.assertEqual(self.page_after("--table", FAILED).count("not run"), ROWS)
        self.page_after("locks")
        self.page_after("--table locks")
        self.page_after("--table locks fuzz", FAILED)
        self.page_after("sites", CANNOT_RUN, when="sites stay", then="exit 69")
        self.page_after("--table sites", FAILED)
        self.page_after("ordinary", -signal.SIGKILL, when="hard", then="kill -9 $PPID")
        self.page_after("--table ordinary", FAILED)
        self.commit("src/lib.rs")
        self.page_after("--table locks", FAILED)

    def test_a_dirty_tree_and_wrong_input_are_refused(self) -> None:
        for change in ["echo >>src/lib.rs", "touch new", f"echo >>{PAGE}", f"echo >{PAGE}"]:
            self.shell(change)
            self.page_after("", USAGE)
            self.shell("git checkout -q .; rm -f new")
        for flags in ["nonesuch", "--seeds 0", "--minutes x"]:
            self.page_after(flags, USAGE)
        page = self.page_after("sim", USAGE, when="--seeds", then="echo >>src/lib.rs")
        self.assertNotIn("clean", page)
