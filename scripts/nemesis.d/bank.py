"""Transfers between accounts whose total never changes."""

from __future__ import annotations

import random
import time
import uuid
from typing import Any, Callable, List, Optional

from records import Json, Transfer

ACCOUNTS, TOTAL = 5, 500
ATTEMPTS = 8
# After this time, the Python client and the sidecar have sent a write to a second node.
LATE_SECONDS = 2

# Takes the compares, the operations and a request id.
Txn = Callable[[List[Json], List[Json], Optional[str]], Any]


def opening_puts() -> list[Json]:
    return [{"op": "put", "key": f"w/bank/{number}", "value": str(TOTAL // ACCOUNTS)}
            for number in range(ACCOUNTS)]


def transfer(txn: Txn, errors: tuple[type[Exception], ...], chance: random.Random,
             client: str) -> Transfer:
    """Moves an amount if both accounts are unchanged. Raises one of `errors` if the read fails."""
    accounts = txn([], [{"op": "get", "prefix": "w/bank/"}], None)["results"][0]["items"]
    total = sum(int(account["value"]) for account in accounts)
    pair, amount = chance.sample(accounts, 2), chance.randint(1, 9)
    name = f"{client}-{uuid.uuid4().hex[:12]}"
    compares = [{"key": account["key"], "revision": account["revision"]} for account in pair]
    puts = [{"op": "put", "key": account["key"], "value": str(int(account["value"]) + change)}
            for account, change in zip(pair, (-amount, amount))]
    puts.append({"op": "put", "key": "w/last", "value": name})
    late_at = time.monotonic() + LATE_SECONDS
    for _ in range(ATTEMPTS):
        try:
            # With the same request id each time.
            answer = txn(compares, puts, name)
            return Transfer(name, "yes" if answer["succeeded"] else "no", answer["revision"], total,
                            time.monotonic() > late_at)
        except errors:
            time.sleep(0.3)
    return Transfer(name, "unknown", 0, total)
