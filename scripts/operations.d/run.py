"""Runs one sequence inside its namespaces: run.py SEED

The transcript goes to standard output, and the result to result.json.
"""

from __future__ import annotations

import copy
import json
import os
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from pathlib import Path

from cluster import Cluster, Controller
from commands import OPERATIONS, KeysDirectory, Operation, World
from model import Plan, steps_begun
from sequence import OPERATORS, Step, draw
from users import Users

# The assumed number of steps of a command that prints no plan.
STEPS_WITHOUT_PLAN = 2
# A sidecar rereads its files every second, so the last command may have a delayed effect.
FINAL_PAUSE_SECONDS = 1.5
# Pending changes, nothing to resume or revoke, a conflict, and unusable or outdated keys.
REFUSALS = (2, 3, 75, 78)


class Run:
    def __init__(self, uses_sshd: bool) -> None:
        self.world = World(Cluster(uses_sshd))
        self.users = Users(self.world.cluster, self.world.model)
        # The operators share one keys directory until one of them copies it.
        self.keys = dict.fromkeys(OPERATORS, KeysDirectory(Path("keys/0").absolute()))
        self.counts: Counter[str] = Counter()

    def copy_keys(self, operator: str) -> None:
        """Gives the operator a copy of the colleague's keys, or the reverse if those are old."""
        colleague, = set(OPERATORS) - {operator}
        if self.world.is_outdated(self.keys[colleague]):
            operator, colleague = colleague, operator
        self.counts["disturbances: copy of the keys"] += 1
        source = self.keys[colleague]
        path = source.path.with_name(str(len(os.listdir("keys"))))
        print(f"{operator}$ cp -a {source.path} {path}")
        shutil.copytree(source.path, path)
        self.keys[operator] = KeysDirectory(path, dict(source.people), {
            name: copy.copy(operation) for name, operation in source.runs.items()})
        for operation in self.keys[operator].runs.values():
            operation.keys = self.keys[operator]

    def disturb(self, step: Step, operation: Operation, controller: Controller) -> bool:
        """Returns False if the command ended before it could be disturbed."""
        def is_far_enough() -> bool:
            steps = Plan.parse(controller.output).steps or STEPS_WITHOUT_PLAN
            return steps_begun(controller.output) > step.progress * steps

        if step.confirms_late and controller.read_until(controller.is_prompting):
            operation.keys.record_journal(operation)
            if step.meanwhile:
                self.execute(Step(step.meanwhile))
            operation.confirmed_late(controller.output)
            controller.confirm()
        elif step.signal and controller.read_until(is_far_enough):
            controller.process.send_signal(signal.SIGSTOP)
            operation.keys.record_journal(operation)
            self.record_progress(operation, controller.output)
            if step.meanwhile:
                self.execute(Step(step.meanwhile), is_concurrent=True)
            controller.process.send_signal(signal.Signals[step.signal])
            controller.process.send_signal(signal.SIGCONT)
        else:
            return False
        self.counts[f"disturbances: {step.signal or 'late confirmation'}"] += 1
        return True

    def record_progress(self, operation: Operation, output: str) -> None:
        self.world.collect_renewals(operation.keys)
        operation.has_begun = True
        operation.ran_partly(output)
        if operation.has_journal:
            operation.keys.interrupted_run = operation

    def execute(self, step: Step, is_concurrent: bool = False) -> None:
        command, keys = step.command, self.keys[step.command.operator]
        if command.verb == "copy":
            self.copy_keys(command.operator)
            return
        operation = OPERATIONS[command.verb](self.world, keys, command)
        inventory = self.world.cluster.write_inventory(command.operator, command.inventory)
        words = [*operation.start(), "-i", str(inventory), "--keys-dir", str(keys.path),
                 *([] if step.confirms_late else ["--yes"])]
        controller = Controller(words)
        was_disturbed = self.disturb(step, operation, controller)
        status = controller.wait()
        keys.record_journal(operation)
        print(f"{command.operator}$ paxos-ctl {' '.join(words)}\n{controller.output}exit {status}")
        self.counts[f"{'succeeded' if status == 0 else 'other exit code'}: {command.verb}"] += 1
        if steps_begun(controller.output):
            self.record_progress(operation, controller.output)
        is_outdated = status != 0 and self.world.is_outdated(keys)
        if status == 0:
            operation.succeeded(controller.output)
            if operation.has_journal:
                keys.interrupted_run = None
        elif status not in REFUSALS and not is_outdated and not (step.signal and was_disturbed):
            operation.report("failed command", f"exit code {status}: {controller.output[-300:]!r}")
        if status == 0 or (steps_begun(controller.output) and not step.signal):
            self.check()
        if is_outdated and not is_concurrent:
            # The operator follows the advice of the error, so that later commands can succeed.
            self.copy_keys(command.operator)
        if step.meanwhile and not was_disturbed:
            self.execute(Step(step.meanwhile))

    def check(self) -> None:
        self.world.violations += [("access", text) for text in self.users.check()]


def cpu_seconds() -> float:
    """Returns the CPU time of all processes in the namespace, and of their finished children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
        except OSError:
            continue
    return ticks / os.sysconf("SC_CLK_TCK")


def main(seed: int) -> None:
    sequence = draw(seed)
    run = Run(sequence.uses_sshd)
    violations = []
    for number, step in enumerate(sequence.steps, 1):
        print(f"\n== {number}. {step}")
        try:
            run.execute(step)
            if number == len(sequence.steps):
                time.sleep(FINAL_PAUSE_SECONDS)
                run.check()
        except Exception as error:
            traceback.print_exc()
            run.world.violations.append(("broken run", repr(error)))
            break
        finally:
            for kind, text in run.world.violations:
                print(f"VIOLATION {kind}: {text}")
                violations.append(f"step {number}: {kind}: {text}")
            run.world.violations.clear()
    counts = sum((user.probes for user in run.users.users.values()), run.counts)
    Path("result.json").write_text(json.dumps(
        {"violations": violations, "counts": counts, "cpu_seconds": cpu_seconds()}))


if __name__ == "__main__":
    main(int(sys.argv[1]))
    # The kernel stops the nodes and clients when the namespace ends.
    os._exit(0)
