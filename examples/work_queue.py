"""A work queue for any number of workers. If a worker dies, another takes over its job.

A job may therefore start twice, but its result is stored only once. A job that fails is moved to
queue/failed/, so that it does not stop the other workers too.

Start a cluster as in the README, then run:

    python3 examples/work_queue.py red green blue    # adds three jobs
    python3 examples/work_queue.py                   # works until no job is left
"""

import signal
import sys
import time
import uuid

import paxos
from paxos import Compare, Op

OPEN, RESULTS, FAILED = b"queue/open/", b"queue/results/", b"queue/failed/"
JOBS, CLAIMS = OPEN + b"jobs/", OPEN + b"claims/"


def add(client: paxos.Client, text: str) -> None:
    client.put(JOBS + f"{time.time_ns()}-{uuid.uuid4().hex}".encode(), text)


def process(text: bytes) -> str:
    """The real work goes here."""
    return text.decode().upper()


def try_job(client: paxos.Client, name: bytes, text: bytes) -> None:
    job, claim = JOBS + name, CLAIMS + name
    # The claim is deleted with the lease: after this block, or when the worker dies.
    with client.lease(10) as lease:
        is_free = [Compare.exists(job), Compare.absent(claim)]
        if not client.txn(is_free, [Op.put(claim, "", lease=lease)]):
            return
        is_ours = [Compare.lease(claim, "=", lease)]
        try:
            result = process(text)
        except Exception as error:
            print(f"the job {name!r} has failed: {error}", file=sys.stderr)
            client.txn(is_ours, [Op.delete(job), Op.put(FAILED + name, text)])
            return
        if client.txn(is_ours, [Op.delete(job), Op.put(RESULTS + name, result)]):
            print(result, flush=True)


def work(client: paxos.Client) -> None:
    with client.view(OPEN) as view:
        state = next(view)
        while jobs := [key[len(JOBS):] for key in state.items if key.startswith(JOBS)]:
            free = [name for name in jobs if CLAIMS + name not in state.items]
            try:
                if free:
                    try_job(client, free[0], state.items[JOBS + free[0]].value)
            except (paxos.NoQuorum, paxos.Busy, paxos.UnknownOutcome, paxos.NotFound) as error:
                print(error, file=sys.stderr)  # The job is done, or is still in the queue.
            state = view.changed(timeout=1) or state


# Leave the `with` blocks on SIGTERM, so that another worker can take the job over at once.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
with paxos.Client("keys/local/ssh_config") as connected:
    for argument in sys.argv[1:]:
        add(connected, argument)
    if not sys.argv[1:]:
        work(connected)
