"""`paxos-ctl resume` in scripts/operations. See operation.py for the base class."""

from __future__ import annotations

import re
from dataclasses import replace

from controller import Output
from deployments import Deploy
from key_commands import Repair, Revoke, Rotate
from operation import Operation, Refusal

# A run is named after the time at which it started, so names sort by age.
RUN_NAME = re.compile(r"\d{8}T\d{6}\.\d+Z")


class Resume(Operation):
    """`paxos-ctl resume`, which must finish the newest unfinished run.

    It must also finish the run that was just interrupted, or warn about it if a newer run has
    begun.
    """

    has_journal = False

    def earlier_runs(self) -> list[Operation]:
        """Returns this copy's earlier commands, as they would run if they were repeated now."""
        repeated = []
        for run in self.keys.runs.values():
            if run.has_journal:
                command = replace(run.command, unreachable=(), inventory=self.command.inventory,
                                  lacks_root_key=self.command.lacks_root_key)
                repeated.append(type(run)(self.world, self.keys, command))
        return repeated

    def refusals(self) -> set[Refusal]:
        """Allows the failures of any earlier run of this copy, since any may be resumed."""
        refusals = {Refusal.NOTHING_TO_DO}.union(*(run.refusals() for run in self.earlier_runs()))
        if any(isinstance(run, Repair) and not run.is_finished for run in self.keys.runs.values()):
            refusals.add(Refusal.REPAIRING)
        return refusals

    def start(self) -> list[str]:
        # A resumed deployment plans again, with the inventory that it is given now.
        self.deployment = Deploy(self.world, self.keys, self.command)
        self.deployment.start()
        self.deployment.removed_keys.clear()
        self.interrupted = self.keys.interrupted_run
        if isinstance(self.interrupted, Deploy):
            self.deployment.installed = self.interrupted.installed
        for run in self.earlier_runs():
            if isinstance(run, Rotate):
                # This finds the applications that the run cannot protect.
                run.start()
        return ["resume"]

    def chosen_run(self) -> str | None:
        """Returns the newest earlier run whose journal records the same command as this one's."""
        runs = self.keys.runs
        own = [self.keys.journaled_command(name) for name in runs if runs[name] is self]
        same = [name for name, run in runs.items()
                if run.has_journal and self.keys.journaled_command(name) in own]
        return max(same, default=None)

    def operations(self, *runs: Operation | None) -> list[Operation]:
        """Returns the operations that finish these runs, without duplicates."""
        return list(dict.fromkeys(self.deployment if isinstance(run, Deploy) else run
                                  for run in runs if run))

    def ran_partly(self, output: Output) -> None:
        chosen = self.keys.runs.get(self.chosen_run() or "")
        # The journal of a resumed deployment may have other arguments than the original one.
        is_deployment = any(self.keys.journaled_command(name)[0] == "deploy"
                            for name, run in self.keys.runs.items() if run is self)
        deployment = self.deployment if is_deployment else None
        for operation in self.operations(self.interrupted, chosen, deployment):
            operation.ran_partly(output)

    def failed(self, refusals: set[Refusal]) -> None:
        if Refusal.HOLDERS in refusals:
            self.world.is_rotation_paused = True

    def succeeded(self, output: Output) -> None:
        runs, name = self.keys.runs, self.chosen_run()
        finished = self.interrupted
        self.keys.interrupted_run = None
        for unfinished in RUN_NAME.findall(output.warnings()):
            if name and unfinished > name and isinstance(runs[name], Revoke):
                self.world.report("resume", f"run {name} was resumed before the newer {unfinished}")
            has_newer = any(other > unfinished and run.has_begun and run is not self
                            for other, run in runs.items())
            if runs.get(unfinished) is self.interrupted and has_newer:
                # The command has warned about the interrupted run, which may stay unfinished.
                self.keys.interrupted_run, finished = self.interrupted, None
        revocation = runs[name] if name and isinstance(runs[name], Revoke) else None
        deployment = self.deployment if "access" in output.result() else None
        for operation in self.operations(finished, revocation, deployment):
            operation.succeeded(output)
