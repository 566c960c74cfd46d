"""The checks that scripts/nemesis applies to watches, bank transfers and locks.

Each check yields one message for each violation. `history` is the list of watch events for all keys
under w/. The accounts are the keys under w/bank/, and each transfer writes its name to w/last.
"""

from __future__ import annotations

from itertools import groupby, zip_longest
from typing import Iterable, Iterator, Mapping, Sequence

from bank import TOTAL
from records import Event, Hold, LedgerLine, Refusal, Transfer


def same_events(source: str, events: Sequence[Event], history: Sequence[Event]) -> Iterator[str]:
    """Checks that a watcher or a node (`source`) has exactly the events of the history."""
    for number, (actual, expected) in enumerate(zip_longest(events, history), 1):
        if actual != expected:
            yield f"{source}: event {number} of {len(history)} is {actual}, and not {expected}"
            return


def order(history: Sequence[Event]) -> Iterator[str]:
    """Checks that revisions never decrease, and that no event is repeated."""
    for before, after in zip(history, history[1:]):
        if after.revision < before.revision:
            yield f"revision {after.revision} came after {before.revision}"
    if len({(event.revision, event.key) for event in history}) != len(history):
        yield "an event came twice"


def totals(history: Sequence[Event]) -> Iterator[str]:
    """Checks that the accounts add up to TOTAL at every revision."""
    balances: dict[str, int] = {}
    for revision, events in groupby(history, lambda event: event.revision):
        balances.update((event.key, int(event.value or 0))
                        for event in events if event.key.startswith("w/bank/"))
        if sum(balances.values()) != TOTAL:
            yield f"the total at revision {revision} is {sum(balances.values())}"


def transfers(results: Iterable[Transfer], history: Sequence[Event]) -> Iterator[str]:
    """Checks that each transfer was applied at most once, and as reported to its client.

    An outcome is "yes" (applied), "no" (not applied) or "unknown" (no response).
    """
    applied: dict[str | None, int] = {}  # the revision of each transfer, by its name
    for event in history:
        if event.key == "w/last":
            if event.value in applied:
                yield f"transfer {event.value} was applied twice"
            applied[event.value] = event.revision
    for result in results:
        if result.total_read != TOTAL:
            yield f"transfer {result.name} read a total of {result.total_read}"
        expected = result.revision if result.outcome == "yes" else None
        if result.outcome != "unknown" and applied.get(result.name) != expected:
            yield (f"transfer {result.name} was answered {result.outcome} at revision "
                   f"{result.revision}; in the history its revision is {applied.get(result.name)}")


def fencing(history: Sequence[Event]) -> Iterator[str]:
    """Checks that the fencing tokens that lock holders write to w/fence never decrease."""
    tokens = [int(event.value or 0) for event in history if event.key == "w/fence"]
    for before, after in zip(tokens, tokens[1:]):
        if after < before:
            yield f"token {after} wrote after token {before}"


def exclusion(ledger: Sequence[LedgerLine]) -> Iterator[str]:
    """Checks that no lock holder was still working after the next one had started.

    The ledger is a shared file to which each holder keeps appending its fencing token and name.
    Where the line changes, a new holder has started, so the token must have increased.
    """
    for before, after in zip(ledger, ledger[1:]):
        if after != before and after.token <= before.token:
            yield f"holders overlap: {after} after {before}"


def one_holder(holds: Iterable[Hold]) -> Iterator[str]:
    """Checks that no lock was granted to an impatient client while another one held it."""
    last: dict[str, Hold] = {}  # for each lock, the hold that ends last among those seen so far
    for hold in sorted(holds, key=lambda hold: hold.span):
        before = last.setdefault(hold.lock, hold)
        if before is not hold and hold.span.start < before.span.end:
            yield (f"two holders: {hold.key} got the lock "
                   f"{before.span.end - hold.span.start:.2f} s before {before.key} released it")
        last[hold.lock] = max(before, hold, key=lambda hold: hold.span.end)


def refusals_leave_nothing(refusals: Iterable[Refusal]) -> Iterator[str]:
    for refusal in refusals:
        if refusal.is_queued:
            yield f"{refusal.key} stayed in the queue after the error {refusal.error}"


def stalled(before: Mapping[str, int], after: Mapping[str, int]) -> list[str]:
    """Returns the clients whose count of successes has not grown from `before` to `after`."""
    return [client for client, count in before.items() if after[client] <= count]
