"""Simulates defects of paxos-ctl, to show that the checks notice them."""

from __future__ import annotations

from sequence import (CERTIFIED_PEOPLE, FIRST_NODE, LOCAL, OPERATORS, Command, Inventory, Sequence,
                      Step)

# The name of each defect, and the kind of violation that it must cause.
DEFECTS = {"refuses": "progress", "revokes-nothing": "access", "keeps-host-ca": "trust"}


def command_line(words: list[str], defect: str) -> list[str]:
    """Returns the command that stands in for `paxos-ctl WORDS`."""
    if defect == "refuses" and words[0] == "keys":
        return ["sh", "-c", "echo 'hint: use the newest copy of the keys directory'; exit 78"]
    if defect == "revokes-nothing" and words[:2] == ["keys", "revoke"]:
        return ["true"]
    if defect == "keeps-host-ca" and words[:4] == ["keys", "rotate", "--ca", "host"]:
        return ["paxos-ctl", *words, "--until", "switched"]
    return ["paxos-ctl", *words]


def sequence_for_defects() -> Sequence:
    """Every sequence ends with a revocation, so this one need not list it."""
    inventory = Inventory({("member", "", FIRST_NODE): "present"})
    commands = [("deploy",), ("issue", CERTIFIED_PEOPLE[0], "write", "30d"),
                ("rotate", "--ca", "host")]
    steps = [Step(Command(OPERATORS[0], it[0], it[1:], inventory)) for it in commands]
    return Sequence(LOCAL, steps, inventory)
