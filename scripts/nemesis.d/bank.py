"""The bank workload of scripts/nemesis: transfers money between accounts, in transactions.

The total of all accounts must never change. Each transfer also writes its unique name to the key
w/last, so that the watch history shows whether it was applied, and how often.
"""

from __future__ import annotations

import random
import time
import uuid
from typing import Any, Callable, List, Optional

from records import Json, Transfer

ACCOUNTS, TOTAL = 5, 500  # the number of accounts, and the sum of their balances
ATTEMPTS, RETRY_SECONDS = 8, 0.3
# If a write takes this long, the Python client and the sidecar have also sent it to a second node
# (hedging). Such transfers are marked as late, so that a run can show that it has tested hedging.
LATE_SECONDS = 2

# Executes a transaction, given its conditions, its operations and a request id.
Txn = Callable[[List[Json], List[Json], Optional[str]], Any]


def opening_puts() -> list[Json]:
    """Returns the operations that create the accounts, with equal balances."""
    return [{"op": "put", "key": f"w/bank/{number}", "value": str(TOTAL // ACCOUNTS)}
            for number in range(ACCOUNTS)]


def transfer(txn: Txn, errors: tuple[type[Exception], ...], rng: random.Random,
             client: str) -> Transfer:
    """Reads all accounts, and moves an amount between two of them unless they have changed since.

    `errors` are the exceptions that `txn` may raise. A failed read raises its error. A failed write
    is retried with the same request id, so the cluster must apply it at most once. `client` is the
    prefix of the transfer's name, which is also its request id.
    """
    accounts = txn([], [{"op": "get", "prefix": "w/bank/"}], None)["results"][0]["items"]
    total = sum(int(account["value"]) for account in accounts)
    pair, amount = rng.sample(accounts, 2), rng.randint(1, 9)
    name = f"{client}-{uuid.uuid4().hex[:12]}"
    compares = [{"key": account["key"], "revision": account["revision"]} for account in pair]
    puts = [{"op": "put", "key": account["key"], "value": str(int(account["value"]) + change)}
            for account, change in zip(pair, (-amount, amount))]
    puts.append({"op": "put", "key": "w/last", "value": name})
    late_at = time.monotonic() + LATE_SECONDS
    for _ in range(ATTEMPTS):
        try:
            response = txn(compares, puts, name)
            outcome = "yes" if response["succeeded"] else "no"
            return Transfer(name, outcome, response["revision"], total, time.monotonic() > late_at)
        except errors:
            time.sleep(RETRY_SECONDS)
    return Transfer(name, "unknown", revision=0, total_read=total)
