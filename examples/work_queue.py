"""A work queue for any number of workers. If a worker dies, another takes over its job.

A job may therefore start twice, but its result is stored only once.

Start a cluster as in the README, then run:

    python3 examples/work_queue.py red green blue    # adds three jobs
    python3 examples/work_queue.py                   # works until no job is left
"""

import sys
import time
import uuid

import paxos
from paxos import Compare, Op

OPEN, RESULTS = b"queue/open/", b"queue/results/"
JOBS, CLAIMS = OPEN + b"jobs/", OPEN + b"claims/"


def add(client: paxos.Client, text: str) -> None:
    client.put(JOBS + f"{time.time_ns()}-{uuid.uuid4().hex}".encode(), text)


def try_job(client: paxos.Client, name: bytes, text: bytes) -> None:
    job, claim = JOBS + name, CLAIMS + name
    # The claim is deleted with the lease: after this block, or when the worker dies.
    with client.lease(10) as lease:
        is_free = [Compare.exists(job), Compare.absent(claim)]
        if not client.txn(is_free, [Op.put(claim, "", lease=lease)])["succeeded"]:
            return
        result = text.upper()  # The real work goes here.
        finish = [Op.delete(job), Op.put(RESULTS + name, result)]
        if client.txn([Compare.lease(claim, "=", lease)], finish)["succeeded"]:
            print(result.decode(), flush=True)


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


with paxos.Client("keys/local/ssh_config") as connected:
    for argument in sys.argv[1:]:
        add(connected, argument)
    if not sys.argv[1:]:
        work(connected)
