"""Runs paxos-ctl for scripts/operations, and decodes its JSON output."""

from __future__ import annotations

import fcntl
import json
import os
import re
import select
import subprocess
import time
from dataclasses import dataclass
from typing import Any, Callable

from cluster import COMMAND_SECONDS_MAX
from defects import command_line

PAGE_BYTES = 4096
# The exit codes of paxos-ctl. PENDING means that a plan has steps, or that a rotation has stopped
# until the holders of credentials have their new files.
FAILED, PENDING, NOT_FOUND, NO_QUORUM, BUSY, BAD_SETTINGS = 1, 2, 3, 69, 75, 78
HOST_NAME = re.compile(r"\b[ns]\d+\b")


@dataclass
class Output:
    """What paxos-ctl has printed so far: one JSON object on each line, and any warnings."""

    text: str = ""

    def lines(self) -> list[str]:
        """Returns the complete lines."""
        return self.text.split("\n")[:-1]

    def objects(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.lines() if line.startswith("{")]

    def steps(self) -> list[str]:
        """Returns the descriptions of the steps that have begun."""
        return [f"{event['host']}: {event['step']}" if event["host"] else event["step"]
                for event in self.objects()
                if event.get("event") == "step" and event["state"] == "begun"]

    def hosts(self) -> set[str]:
        """Returns the nodes and sidecars that the steps have named."""
        return set(HOST_NAME.findall(" ".join(self.steps())))

    def result(self) -> dict[str, Any]:
        """Returns the final result or error. It is empty if the command was killed."""
        results = [item for item in self.objects() if item.get("event", "done") == "done"]
        return results[-1] if results else {}

    def hint(self) -> str:
        return str(self.result().get("error", {}).get("hint", ""))

    def warnings(self) -> str:
        return "\n".join(line for line in self.lines() if line.startswith("warning: "))

    def advises(self, command: str) -> bool:
        """Returns whether any part of the output suggests `paxos-ctl COMMAND`."""
        return f"paxos-ctl {command}" in self.text

    def __str__(self) -> str:
        """Formats the output for the transcript, without the progress events that repeat a step."""
        others = [line for line in self.lines() if not line.startswith("{")]
        steps = [f"- {step}" for step in self.steps()]
        return "\n".join([*others, *steps, json.dumps(self.result())])


class Controller:
    """A running paxos-ctl, whose standard input is a terminal so that it asks for confirmation.

    Its output goes into a pipe that holds a single write. The process therefore cannot run far
    ahead of the reader, and a signal arrives near the chosen step even on a busy machine.
    """

    defect = ""  # the bug to simulate, if any; see defects.py

    def __init__(self, args: list[str]) -> None:
        # With O_DIRECT, each write takes a whole page of the pipe, which has only one page.
        self.pipe, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PAGE_BYTES)
        self.keyboard, terminal = os.openpty()
        self.process = subprocess.Popen(command_line([*args, "--json"], self.defect),
                                        stdin=terminal, stdout=writer, stderr=writer)
        os.close(writer)
        os.close(terminal)
        self.output = Output()

    def read_until(self, condition: Callable[[], bool]) -> bool:
        """Collects output until `condition` holds. Returns False if the output ends first."""
        deadline = time.monotonic() + COMMAND_SECONDS_MAX
        while not condition():
            if not select.select([self.pipe], [], [], max(0, deadline - time.monotonic()))[0]:
                raise TimeoutError(f"paxos-ctl hangs after printing: {self.output.text}")
            data = os.read(self.pipe, 1 << 16)
            if not data:
                return False
            self.output.text += data.decode(errors="replace")
        return True

    def is_prompting(self) -> bool:
        return self.output.text.endswith("[y/N] ")

    def confirm(self) -> None:
        self.output.text += "yes\n"
        os.write(self.keyboard, b"yes\n")

    def wait(self) -> int:
        self.read_until(lambda: False)
        status = self.process.wait(COMMAND_SECONDS_MAX)
        os.close(self.pipe)
        os.close(self.keyboard)
        return status
