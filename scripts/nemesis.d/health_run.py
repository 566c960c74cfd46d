"""A run of --health: one fault after the other, while clients work at every node."""

from __future__ import annotations

import contextlib
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event
from typing import Callable, Iterator

import network
from cluster import INVENTORY
from fixtures.cluster import Failure, poll_until
from health_faults import FAULTS, delay_syncs, silence_names, thin_line
from health_judge import HEALTHY_WITHIN, AtNode, Trial, wrong
from health_systems import (CALL_ERRORS, NAME_SERVERS, Etcd, Paxos, System, enter, serve_names,
                            stop_all)
from options import Options
from processes import in_thread, note, now

FAULT_SECONDS = 17
# A node that gave way is slower to do so again, for this long: docs/decisions/0026-receipts.md.
RELUCTANT_SECONDS = 60
# Twice a second: three times what a thin line carries.
LARGE_BYTES = 150_000
LARGEST_BYTES = 3 << 19
SLICE = [("lane-cut", "leader"), ("slow-disk", "follower")]


def statuses(system: System) -> dict[str, tuple[bool, str]]:
    def ask(node: str) -> tuple[bool, str]:
        enter(node)
        return system.status(node)

    with ThreadPoolExecutor(len(system.members)) as threads:
        return dict(zip(system.members, threads.map(ask, system.members)))


def is_well(system: System) -> bool:
    def is_ready(node: str) -> bool:
        enter(node)
        return system.is_ready(node)

    with ThreadPoolExecutor(1) as thread:
        return (all(thread.map(is_ready, system.members))
                and not any(why for _, why in statuses(system).values()))


def leader(system: System) -> str:
    if not poll_until(2 * HEALTHY_WITHIN, partial(is_well, system)):
        raise Failure(f"not all are healthy without a fault: {statuses(system)}")
    return max(statuses(system).items(), key=lambda it: it[1][0])[0]


@contextlib.contextmanager
def clients(system: System, trial: Trial, has_large_writes: bool = True) -> Iterator[None]:
    def repeat(node: str, pause: float, times: list[float], call: Callable[[], object]) -> None:
        enter(node)
        while not stop.wait(pause):
            with contextlib.suppress(*CALL_ERRORS):
                if call() is not False:
                    times.append(now())

    def hold(node: str) -> None:
        enter(node)
        trial.nodes[node].has_kept_lock = system.hold_lock(node, stop)

    stop, work = Event(), []
    for node, seen in trial.nodes.items():
        write = partial(system.write, node, "small", 1, 1)
        work += [partial(repeat, node, 0.1, seen.reads, partial(system.read, node, 5)),
                 partial(repeat, node, 0.1, seen.writes, write),
                 partial(repeat, node, 0.5, seen.ready, partial(system.is_ready, node)),
                 partial(hold, node)]
    if has_large_writes:
        at = next(iter(trial.sound()))
        write = partial(system.write, at, "large", LARGE_BYTES, 2)
        work.append(partial(repeat, at, 0.5, trial.large_writes, write))
    threads = [in_thread(each) for each in work]
    try:
        # Until the locks are held.
        time.sleep(1.5)
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def new_trial(system: System, victim: str) -> Trial:
    return Trial(victim, {node: AtNode() for node in system.stores()})


def try_fault(system: System, name: str, place: str) -> Trial:
    if isinstance(system, Paxos) and system.dials_out:
        leader(system)
        system.lead_at(system.dials_out if place == "leader" else system.members[0])
    leads = leader(system)
    victim = leads if place == "leader" else [it for it in system.stores() if it != leads][-1]
    trial = new_trial(system, victim)
    with clients(system, trial):
        trial.began = now()
        undo = FAULTS[name].begin(system, victim)
        trial.in_force = now()
        while now() < trial.in_force + FAULT_SECONDS:
            time.sleep(0.7)
            trial.leader_said += [(now(), why) for leads, why in statuses(system).values() if leads]
            if isinstance(system, Paxos):
                why = system.overview()
                trial.controller_said.append((now(), why))
        trial.ended = now()
        for step in undo:
            step()
        if poll_until(HEALTHY_WITHIN, partial(is_well, system)):
            trial.healthy_again = now()
        else:
            note(f"  after the fault: {statuses(system)}")
    return trial


def row(trial: Trial, cause: str | None) -> str:
    """Seconds without service, and what the leader said."""
    named = trial.naming(trial.leader_said, cause) if cause else None
    last = (trial.leader_said or [(0, "no leader")])[-1][1] or "healthy"
    said = f"after {named[0]:.0f} s: {named[1]}" if named else last
    lost = sum(not seen.has_kept_lock for seen in trial.sound().values())
    return (f"{trial.longest_gap()[0]:.1f} s without service, {lost} locks lost, "
            f"{len(trial.ready_in_vain())} ready in vain; {said}")


def largest_values(system: Paxos, _: Options) -> list[str]:
    """At the leader and at a follower. The leader's line needs 16 s for each of its peers."""
    leads, timeout = leader(system), 60 if len(system.members) == 3 else 120
    undo = [step for node in system.members for step in thin_line(system, node)]
    for node in [leads, next(it for it in system.stores() if it != leads)]:
        began = now()
        system.write(node, "large", LARGEST_BYTES, timeout)
        for store in system.stores():
            system.read(store, timeout)
        note(f"  1.5 MiB at {node}: {now() - began:.0f} s")
    for step in undo:
        step()
    return []


def slow_disks(system: Paxos, _: Options) -> list[str]:
    trial = new_trial(system, victim="")
    with clients(system, trial):
        undo = [step for node in system.members for step in delay_syncs(system, node, 500)]
        time.sleep(30)
        for step in undo:
            step()
    return [f"the lock at {node} was lost" for node, seen in trial.nodes.items()
            if not seen.has_kept_lock]


def full_load(system: Paxos, options: Options) -> list[str]:
    bench = subprocess.Popen(["bin/paxos-ctl", "bench", str(INVENTORY), "--clients", "64", "--puts",
                              "80", "--duration", f"{options.seconds}s", "--yes"],
                             stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    looks, alarms = 0, []
    while True:
        try:
            print(bench.communicate(timeout=5)[0], flush=True)
            break
        except subprocess.TimeoutExpired:
            looks += 1
            alarms += [why for _, why in statuses(system).values() if why][:1]
    note(f"  not all were healthy at {len(alarms)} of {looks} looks {alarms[:1] or ''}")
    failed = [f"paxos-ctl bench ended with {bench.returncode}"] if bench.returncode else []
    clauses = [clause for why in alarms for clause in why.split("; ")]
    return failed + [clause for clause in clauses if "is lagging" not in clause][:3]


def burst_on_thin_line(system: Paxos, _: Options) -> list[str]:
    """A burst, and then writes of two fifths of the line, until the follower is level."""
    def received() -> int:
        lines = Path(f"/proc/{system.processes[behind].pid}/net/dev").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if "eth0:" in line)

    leads, size, writes = leader(system), 400_000, 0
    behind = next(it for it in system.stores() if it != leads)
    undo, before, began = thin_line(system, behind, 1_000_000), received(), now()
    while writes < 30 or (system.status(behind)[1] or writes < 45) and writes < 120:
        system.write(leads, "large", size, 5)
        writes += 1
        time.sleep(0 if writes < 30 else 1)
    system.read(behind, 30)
    ratio = (received() - before) / (writes * size)
    for step in undo:
        step()
    note(f"  {behind} received {ratio:.2f} times the {writes * size // 10**6} MB written, "
         f"and was level after {now() - began:.0f} s")
    return [] if ratio <= 1.2 else ["that is more than 1.2 times"]


def restart_without_names(system: Paxos, _: Options) -> list[str]:
    undo = silence_names(system.members, NAME_SERVERS)
    stop_all(system)
    began = now()
    for node in system.members:
        system.start(node)
    for node in system.stores():
        system.write(node, "small", 1, 30)
    note(f"  all serve after {now() - began:.1f} s")
    undo()
    return []


# None but the last may change the leader.
LOADS: dict[str, Callable[[Paxos, Options], list[str]]] = {
    "largest-values": largest_values, "slow-disks": slow_disks, "full-load": full_load,
    "burst-on-thin-line": burst_on_thin_line, "restart-without-names": restart_without_names}
NAMES = [*FAULTS, *LOADS]


def try_load(system: Paxos, name: str, options: Options) -> list[str]:
    note(name)
    before = system.report(leader(system))["ballot"]
    reasons = LOADS[name](system, options)
    after = system.report(leader(system))["ballot"]
    if after != before and LOADS[name] is not restart_without_names:
        reasons.append(f"the ballot went from {before} to {after}")
    return reasons


def perform(options: Options, reasons: list[str]) -> None:
    """Adds to `reasons` what is wrong. etcd is only observed."""
    names = options.faults or NAMES
    trials = [(it, place) for it in names if it in FAULTS for place in ("leader", "follower")]
    if options.is_slice:
        names, trials = ["restart-without-names"], SLICE
    network.make_hub()
    serve_names()
    system = Paxos(has_sites=options.nodes == 5, has_nat=options.nat)
    system.found()
    rested = now()
    for name, place in trials:
        # With --nat the same node leads each time, and each fault is to be judged alone.
        if options.nat and place == "leader":
            time.sleep(max(0, rested - now()))
            rested = now() + FAULT_SECONDS + RELUCTANT_SECONDS
        trial, cause = try_fault(system, name, place), FAULTS[name].cause
        note(f"{name} at the {place} {trial.victim}: {row(trial, cause)}")
        reasons += [f"{name} at the {place}: {why}" for why in wrong(trial, cause)]
    for name in (it for it in names if it in LOADS):
        reasons += [f"{name}: {why}" for why in try_load(system, name, options)]
    stop_all(system)
    if options.with_etcd:
        etcd = Etcd()
        etcd.found()
        for name, place in (it for it in trials if FAULTS[it[0]].applies_to_etcd):
            note(f"etcd: {name} at the {place}: {row(try_fault(etcd, name, place), None)}")
