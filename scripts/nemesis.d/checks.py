"""Checks of watches, transfers, locks and progress. Each yields what is wrong."""

from __future__ import annotations

from itertools import groupby, zip_longest
from typing import Iterable, Iterator, Mapping, Sequence

from bank import TOTAL
from records import Event, LedgerLine, Transfer


def same_events(source: str, events: Sequence[Event], history: Sequence[Event]) -> Iterator[str]:
    for number, (seen, wanted) in enumerate(zip_longest(events, history), 1):
        if seen != wanted:
            yield f"{source}: event {number} of {len(history)} is {seen}, and not {wanted}"
            return


def order(history: Sequence[Event]) -> Iterator[str]:
    for before, after in zip(history, history[1:]):
        if after.revision < before.revision:
            yield f"revision {after.revision} came after {before.revision}"
    if len({(event.revision, event.key) for event in history}) != len(history):
        yield "an event came twice"


def totals(history: Sequence[Event]) -> Iterator[str]:
    balances: dict[str, int] = {}
    for revision, events in groupby(history, lambda event: event.revision):
        balances.update((event.key, int(event.value or 0))
                        for event in events if event.key.startswith("w/bank/"))
        if sum(balances.values()) != TOTAL:
            yield f"the total at revision {revision} is {sum(balances.values())}"


def transfers(answers: Iterable[Transfer], history: Sequence[Event]) -> Iterator[str]:
    applied: dict[str | None, int] = {}
    for event in history:
        if event.key == "w/last":
            if event.value in applied:
                yield f"transfer {event.value} was applied twice"
            applied[event.value] = event.revision
    for answer in answers:
        if answer.total_read != TOTAL:
            yield f"transfer {answer.name} read a total of {answer.total_read}"
        wanted = answer.revision if answer.outcome == "yes" else None
        if answer.outcome != "unknown" and applied.get(answer.name) != wanted:
            yield (f"transfer {answer.name} was answered {answer.outcome} at revision "
                   f"{answer.revision}; in the history its revision is {applied.get(answer.name)}")


def fencing(history: Sequence[Event]) -> Iterator[str]:
    tokens = [int(event.value or 0) for event in history if event.key == "w/fence"]
    for before, after in zip(tokens, tokens[1:]):
        if after < before:
            yield f"token {after} wrote after token {before}"


def exclusion(ledger: Sequence[LedgerLine]) -> Iterator[str]:
    for before, after in zip(ledger, ledger[1:]):
        if after != before and after.token <= before.token:
            yield f"holders overlap: {after} after {before}"


def stalled(before: Mapping[str, int], after: Mapping[str, int]) -> list[str]:
    """The clients of `before` that have not succeeded since."""
    return [client for client, count in before.items() if after[client] <= count]
