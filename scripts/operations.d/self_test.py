"""Tests the parts of scripts/operations that need no cluster.

These are the generator of sequences, the model of permissions, the rule for `paxos-ctl resume`, and
the comparison of a user's real access with the model.

The model predicts `Bounds`: the actions that must succeed, and those that may. YES requires all
actions, NO forbids all, and MAYBE allows any result. `draw(seed)` generates a sequence of commands.
"""

from __future__ import annotations

import json
import tempfile
import unittest
from pathlib import Path
from unittest.mock import Mock

from applications import Application
from connections import Connection, Marker
from controller import Output
from generator import EDIT_WEIGHTS, INTERRUPTIBLE, PROMPTING, draw
from key_commands import Revoke
from model import (ABSENT, EVERYTHING, EXPIRY_SECONDS, MAYBE, NO, NOTHING, YES, Actions, Bounds,
                   Certificate, Model, Plan, actions, narrows)
from procedures import PROCEDURES
from resume import Resume
from runner import OPERATIONS
from sequence import REMOTE
from users import Channel, User
from world import KeysDirectory, World

# The JSON result of a deployment, without the fields that the model does not read.
RESULT = {"event": "done", "ok": True, "access": [
    {"hosts": ["n1", "n2"], "who": "person app (SHA256:abc)", "before": "write",
     "after": "read:a/"},
    {"hosts": ["s1"], "who": "user web", "before": "read", "after": None},
    {"hosts": ["s1"], "who": "clients at 127.0.0.1:2379 with the token", "before": None,
     "after": "the sidecar's rights"}]}
EVENTS = [{"event": "step", "host": "n1", "state": "begun", "step": "start"},
          {"event": "step", "host": "n1", "state": "done", "step": "start"},
          {"event": "bytes", "host": "n3", "sent": 1, "total": 2},
          {"event": "step", "host": None, "state": "begun", "step": "sidecar s1: restart"}]
# The model's key for the permissions of the person `app` on the node n1.
APP = ("n1", "person app")
MARKER = Marker("marker", 1)


class GeneratorTest(unittest.TestCase):
    def test_a_seed_determines_its_sequence(self) -> None:
        self.assertEqual(draw(1), draw(1))
        self.assertNotEqual(draw(1), draw(2))

    def test_every_command_edit_and_disturbance_is_drawn(self) -> None:
        steps = [step for seed in range(300) for step in draw(seed).steps]
        self.assertEqual({step.command.verb for step in steps}, {*OPERATIONS, *PROCEDURES})
        self.assertEqual({step.command.verb for step in steps if step.signal},
                         {*INTERRUPTIBLE, "restore"})
        self.assertEqual({step.command.verb for step in steps if step.confirms_late},
                         set(PROMPTING))
        kinds = {kind for step in steps for kind, _scope, _name in step.command.inventory.values}
        self.assertEqual(kinds, set(EDIT_WEIGHTS))

    def test_at_least_half_of_the_sequences_have_three_nodes(self) -> None:
        self.assertGreaterEqual(sum(draw(seed).layout == REMOTE for seed in range(200)), 100)


class OutputTest(unittest.TestCase):
    def test_steps_and_the_result_are_read_from_complete_lines(self) -> None:
        output = Output("".join(f"{json.dumps(event)}\n" for event in EVENTS) + "warning: x\n")
        self.assertEqual(output.steps(), ["n1: start", "sidecar s1: restart"])
        self.assertEqual(output.hosts(), {"n1", "s1"})
        output.text += json.dumps(RESULT)
        self.assertEqual(output.result(), {})
        output.text += "\n"
        self.assertEqual(output.result(), RESULT)


class ModelTest(unittest.TestCase):
    def setUp(self) -> None:
        self.plan, self.model = Plan.of(RESULT), Model()
        self.model.apply(self.plan.before)

    def test_permissions_combine_and_writing_includes_reading(self) -> None:
        self.assertEqual(actions("write:a/,read:b/"), EVERYTHING - {("write", "b/")})
        self.assertEqual(actions(ABSENT), NOTHING)

    def test_narrowing_includes_the_keys_that_are_not_probed(self) -> None:
        # "read" covers all keys, so this change removes access to those outside a/ and b/.
        self.assertTrue(narrows("read", "write:a/,read:b/"))
        self.assertFalse(narrows("read:a/", "write:a/,read:b/"))

    def test_a_plan_is_read_by_host(self) -> None:
        self.assertEqual(self.plan.after, {
            APP: "read:a/", ("n2", "person app"): "read:a/", ("s1", "user web"): ABSENT,
            ("s1", "clients with the token"): "the sidecar's rights"})

    def test_an_interrupted_plan_allows_both_values_until_it_is_finished(self) -> None:
        self.model.apply_partly(self.plan.after, {"n1"})
        self.assertEqual(self.model.granted("n2", "person app"), YES)
        self.assertEqual(self.model.granted(*APP), Bounds(must=actions("read:a/"), may=EVERYTHING))
        self.model.apply(self.plan.after)
        self.assertEqual(self.model.granted(*APP).may, actions("read:a/"))

    def test_a_plan_must_show_every_change(self) -> None:
        self.assertEqual(self.model.omissions(self.plan, self.plan.after), [])
        self.assertEqual(self.model.omissions(Plan(), {APP: "read"}), [APP])

    def test_a_plan_is_outdated_once_one_of_its_entries_changes(self) -> None:
        self.assertEqual(self.model.outdated(self.plan), [])
        self.model.apply({APP: ABSENT})
        self.assertEqual(self.model.outdated(self.plan), [APP])

    def test_a_revoked_key_stays_revoked_if_its_ca_becomes_uncertain(self) -> None:
        certificate = Certificate("alice", "write", key="key", text="")
        self.assertEqual(self.model.certified(certificate, now=0), YES)
        self.model.unrevoked_keys["key"] = NO
        certificate.trusted = MAYBE
        self.assertEqual(self.model.certified(certificate, now=0), NO)

    def test_an_expired_certificate_has_no_access(self) -> None:
        certificate = Certificate("alice", "write", key="key", text="", expires=100)
        times = (99, 100, 101 + EXPIRY_SECONDS)
        self.assertEqual([self.model.certified(certificate, now) for now in times],
                         [YES, MAYBE, NO])

    def test_a_rotation_must_not_lock_out_an_application_that_it_knows(self) -> None:
        certificate = Certificate("shop", "write", key="key", text="", trusted=NO)
        self.assertEqual(Application("shop", certificate, True).bounds(self.model, now=0), YES)
        self.assertEqual(Application("shop", certificate, False).bounds(self.model, now=0), NO)


class ResumeTest(unittest.TestCase):
    OLDER, NEWER, OWN = (f"20260101T000000.{number}Z" for number in (1, 2, 3))

    def resume(self, chosen: str, warned: str, has_newer_begun: bool = True) -> tuple[bool, int]:
        """Simulates a `resume` that continues the run `chosen`, and warns about the run `warned`.

        The older run has just been interrupted. Returns whether the model then counts it as
        finished, and the number of violations.
        """
        older, world = Mock(spec=Revoke), World(Mock())
        with tempfile.TemporaryDirectory() as folder:
            keys = KeysDirectory(Path(folder))
            resume = Resume(world, keys, Mock())
            resume.interrupted = older
            keys.runs = {self.OLDER: older, self.OWN: resume,
                         self.NEWER: Mock(spec=Revoke, has_begun=has_newer_begun)}
            (keys.path / "runs").mkdir()
            for run in keys.runs:
                begin = {"verb": "keys revoke", "words": [chosen if run == self.OWN else run]}
                (keys.path / f"runs/{run}.jsonl").write_text(json.dumps(begin))
            resume.succeeded(Output(f"warning: run {warned} is unfinished\n"))
        return older.succeeded.called, len(world.violations)

    def test_an_interrupted_run_may_wait_only_for_a_newer_run_and_with_a_warning(self) -> None:
        # With a warning, the older run may stay unfinished.
        self.assertEqual(self.resume(self.NEWER, self.OLDER), (False, 0))
        # Without a warning, or if the newer run had done nothing, it must have been finished.
        self.assertEqual(self.resume(self.NEWER, ""), (True, 0))
        self.assertEqual(self.resume(self.NEWER, self.OLDER, has_newer_begun=False), (True, 0))
        # Resuming the older run before the newer one is a violation.
        self.assertEqual(self.resume(self.OLDER, self.NEWER), (True, 1))


class FakeConnection(Connection):
    """Keeps the permissions that it had when it was opened."""

    def __init__(self, allowed: Actions) -> None:
        super().__init__()
        self.allowed, self.is_open = allowed, True
        self.resources.callback(setattr, self, "is_open", False)

    def probe(self, marker: Marker, expected: Actions) -> Actions:
        if not self.is_open:
            raise EOFError
        return self.allowed


class ComparisonTest(unittest.TestCase):
    """`actual` is what a new connection may do, and `predicted` is what the model expects."""

    def setUp(self) -> None:
        self.actual, self.predicted = EVERYTHING, YES
        self.channel = Channel("batch", lambda: FakeConnection(self.actual), always_connects=True)
        self.user = User("n1", lambda: self.predicted, [self.channel])
        # This first probe opens the connection that the tests see as the old one.
        self.assertEqual(self.user.mismatches(MARKER, must_serve=True), "")

    def test_an_old_connection_must_lose_its_access_or_be_closed(self) -> None:
        self.actual, self.predicted = NOTHING, NO
        self.assertIn("without permission (old batch)",
                      self.user.mismatches(MARKER, must_serve=False))
        assert self.channel.held
        self.channel.held.close()
        self.assertEqual(self.user.mismatches(MARKER, must_serve=True), "")

    def test_a_probe_is_repeated_once_the_files_or_the_prediction_change(self) -> None:
        self.assertEqual(self.user.mismatches(MARKER, True, b"files"), "")
        self.actual = NOTHING
        self.assertEqual(self.user.mismatches(MARKER, True, b"files"), "")
        self.assertIn("despite permission", self.user.mismatches(MARKER, True, b"other files"))
        self.actual = EVERYTHING
        self.assertEqual(self.user.mismatches(MARKER, True, b"files"), "")
        self.predicted = NO
        self.assertIn("without permission", self.user.mismatches(MARKER, True, b"files"))

    def test_a_lockout_is_reported_unless_the_host_may_be_down(self) -> None:
        self.actual = NOTHING
        self.assertIn("despite permission (new batch)",
                      self.user.mismatches(MARKER, must_serve=True))
        self.assertEqual(self.user.mismatches(MARKER, must_serve=False), "")
