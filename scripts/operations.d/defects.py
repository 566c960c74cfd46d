"""Simulates bugs in paxos-ctl, so that `scripts/operations --defects` can show that checks fail.

A *defect* replaces some paxos-ctl commands with ones that misbehave. The script runs one short
sequence of commands for each defect, and each sequence must report the expected violation.
"""

from __future__ import annotations

from sequence import (CERTIFIED_PEOPLE, FIRST_NODE, LOCAL, OPERATORS, Command, Inventory, Sequence,
                      Step)

# The name of each defect, and the kind of violation that it must cause: operators cannot finish
# their work, a user has the wrong permissions, or a node still trusts a replaced CA.
DEFECTS = {"refuses": "progress", "revokes-nothing": "access", "keeps-host-ca": "trust"}


def command_line(args: list[str], defect: str) -> list[str]:
    """Returns the command to run in place of `paxos-ctl ARGS`. `defect` may be empty."""
    if defect == "refuses" and args[0] == "keys":
        return ["sh", "-c", "exit 78"]
    if defect == "revokes-nothing" and args[:2] == ["keys", "revoke"]:
        return ["true"]
    if defect == "keeps-host-ca" and args[:4] == ["keys", "rotate", "--ca", "host"]:
        # Stop the rotation before the stage in which the old CA is dropped, and report success.
        return ["sh", "-c", 'paxos-ctl "$@" --until switched; true', "sh", *args]
    return ["paxos-ctl", *args]


def sequence_for_defects() -> Sequence:
    """Returns the commands to run with each defect: deploy, issue a certificate, rotate a CA.

    The final check of every sequence has a revocation, and that exposes "revokes-nothing".
    """
    def step(verb: str, *arguments: str) -> Step:
        return Step(Command(OPERATORS[0], verb, arguments, inventory))

    inventory = Inventory({("member", "", FIRST_NODE): "present"})
    steps = [step("deploy"), step("issue", CERTIFIED_PEOPLE[0], "write", "30d"),
             step("rotate", "--ca", "host")]
    return Sequence(LOCAL, steps, inventory)
