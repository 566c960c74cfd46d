"""Performs a run of `scripts/nemesis --health`, which tests how a cluster handles gray failures.

The run has two phases:

- *Trials.* Each fault of health_faults.py is injected on the leader and then on a follower, while
  clients use every node. health_checks.py checks the recorded `Trial`.
- *Loads.* Each workload in LOADS stresses all nodes, and must not cause a failover.

A gray failure, such as a slow disk, leaves a node running but working badly. A `System` is our
cluster (`Paxos`) or an etcd cluster. Injecting a fault returns `undo`, the functions that end it.
"""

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
from health_checks import HEALTHY_WITHIN, NodeRecord, Trial, violations
from health_faults import FAULTS, block_dns, delay_syncs, low_bandwidth
from health_systems import CALL_ERRORS, Etcd, Paxos, System, stop_all
from name_servers import NAME_SERVERS, start_name_servers
from network import enter_host
from options import Options
from processes import log_event, now, start_thread

FAULT_SECONDS = 17
STATUS_POLL_SECONDS, LOCK_SETUP_SECONDS = 0.7, 1.5
# For this long after it has stepped down, a node is slower to step down again if it leads
# (docs/decisions/0026).
COOLDOWN_SECONDS = 60
# A client writes a value of this size twice a second, which is three times the bandwidth that the
# fault `thin-line` leaves.
LARGE_BYTES = 150_000
LARGEST_BYTES = 3 << 19  # 1.5 MiB
# The workload burst-on-thin-line starts with a burst of writes to a follower on a slow link.
BURST_WRITES, BURST_VALUE_BYTES, BURST_LINK_BYTES_PER_SECOND = 30, 400_000, 1_000_000
# It then writes once a second until the follower has caught up, within these totals of writes.
WRITES_MIN, WRITES_MAX = 45, 120
# The most bytes that the follower may receive for each byte written.
TRAFFIC_RATIO_MAX = 1.2
# The trials of --slice, the short run for CI.
SLICE = [("lane-cut", "leader"), ("slow-disk", "follower")]


def statuses(system: System) -> dict[str, tuple[bool, str]]:
    """Returns for each node whether it is the leader, and its problems ("" if it is healthy)."""
    def status_of(node: str) -> tuple[bool, str]:
        enter_host(node)
        return system.status(node)

    with ThreadPoolExecutor(len(system.members)) as threads:
        return dict(zip(system.members, threads.map(status_of, system.members)))


def all_nodes_healthy(system: System) -> bool:
    def is_ready(node: str) -> bool:
        enter_host(node)
        return system.is_ready(node)

    with ThreadPoolExecutor(1) as thread:
        return (all(thread.map(is_ready, system.members))
                and not any(problems for _, problems in statuses(system).values()))


def wait_for_leader(system: System) -> str:
    """Waits until all nodes are healthy, and returns the leader."""
    if not poll_until(2 * HEALTHY_WITHIN, partial(all_nodes_healthy, system)):
        raise Failure(f"not all nodes are healthy, although there is no fault: {statuses(system)}")
    leaders = [node for node, (is_leader, _problems) in statuses(system).items() if is_leader]
    return leaders[0] if leaders else system.members[0]


@contextlib.contextmanager
def clients(system: System, trial: Trial) -> Iterator[None]:
    """Runs clients at every node during a `with` block, and records their successes in `trial`."""
    def repeat(node: str, pause: float, successes: list[float], call: Callable[[], object]) -> None:
        enter_host(node)
        while not stop.wait(pause):
            with contextlib.suppress(*CALL_ERRORS):
                # A request fails by raising an error, and `is_ready` fails by returning False.
                if call() is not False:
                    successes.append(now())

    def hold_lock(node: str) -> None:
        enter_host(node)
        trial.nodes[node].has_kept_lock = system.hold_lock(node, stop)

    stop, tasks = Event(), []
    for node, record in trial.nodes.items():
        read = partial(system.read, node, timeout=5)
        write = partial(system.write, node, "small", size=1, timeout=1)
        tasks += [partial(repeat, node, 0.1, record.reads, read),
                  partial(repeat, node, 0.1, record.writes, write),
                  partial(repeat, node, 0.5, record.ready, partial(system.is_ready, node)),
                  partial(hold_lock, node)]
    writer = next(iter(trial.other_nodes()))
    write = partial(system.write, writer, "large", size=LARGE_BYTES, timeout=2)
    tasks.append(partial(repeat, writer, 0.5, trial.large_writes, write))
    threads = [start_thread(task) for task in tasks]
    try:
        time.sleep(LOCK_SETUP_SECONDS)
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def new_trial(system: System, victim: str) -> Trial:
    return Trial(victim, {node: NodeRecord() for node in system.data_nodes()})


def followers(system: System, leader: str) -> list[str]:
    return [node for node in system.data_nodes() if node != leader]


def try_fault(system: System, name: str, role: str) -> Trial:
    """Injects a fault on the "leader" or on a "follower", and records what happens."""
    if isinstance(system, Paxos) and system.dials_out:
        # Move the leadership so that the victim is the node behind the firewall.
        wait_for_leader(system)
        system.make_leader(system.dials_out if role == "leader" else system.members[0])
    leader = wait_for_leader(system)
    victim = leader if role == "leader" else followers(system, leader)[-1]
    trial = new_trial(system, victim)
    with clients(system, trial):
        trial.began = now()
        undo = FAULTS[name].begin(system, victim)
        trial.injected = now()
        while now() < trial.injected + FAULT_SECONDS:
            time.sleep(STATUS_POLL_SECONDS)
            for is_leader, problems in statuses(system).values():
                if is_leader:
                    trial.leader_reports.append((now(), problems))
            if isinstance(system, Paxos):
                problems = system.ctl_problems()
                trial.ctl_reports.append((now(), problems))
        trial.ended = now()
        for step in undo:
            step()
        if poll_until(HEALTHY_WITHIN, partial(all_nodes_healthy, system)):
            trial.healthy_again = now()
        else:
            log_event(f"  after the fault: {statuses(system)}")
    return trial


def summary(trial: Trial, cause: str | None) -> str:
    """Describes a trial in one line, which scripts/evidence parses."""
    diagnosis = trial.first_diagnosis(trial.leader_reports, cause) if cause else None
    if diagnosis:
        delay, problem = diagnosis
        report = f"after {delay:.0f} s: {problem}"
    elif trial.leader_reports:
        report = trial.leader_reports[-1][1] or "healthy"
    else:
        report = "no leader"
    outage, _description = trial.longest_gap()
    lost = sum(not record.has_kept_lock for record in trial.other_nodes().values())
    return (f"{outage:.1f} s without service, {lost} locks lost, "
            f"{len(trial.wrongly_ready())} wrongly ready; {report}")


def largest_values(system: Paxos, _: Options) -> list[str]:
    """Writes the largest value at the leader and at a follower, while all links are slow."""
    leader = wait_for_leader(system)
    # The leader needs 16 s to send the value to each of its peers.
    timeout = 60 if len(system.members) == 3 else 120
    undo = [step for node in system.members for step in low_bandwidth(system, node)]
    for node in [leader, followers(system, leader)[0]]:
        began = now()
        system.write(node, "large", LARGEST_BYTES, timeout)
        for reader in system.data_nodes():
            system.read(reader, timeout)
        log_event(f"  1.5 MiB at {node}: {now() - began:.0f} s")
    for step in undo:
        step()
    return []


def slow_disks(system: Paxos, _: Options) -> list[str]:
    trial = new_trial(system, victim="")
    with clients(system, trial):
        undo = [step for node in system.members for step in delay_syncs(system, node, millis=500)]
        time.sleep(30)
        for step in undo:
            step()
    return [f"the lock at {node} was lost" for node, record in trial.nodes.items()
            if not record.has_kept_lock]


def full_load(system: Paxos, options: Options) -> list[str]:
    """Runs the benchmark. Nodes may report that they are lagging, but no other problem."""
    bench = subprocess.Popen(["bin/paxos-ctl", "bench", str(INVENTORY), "--clients", "64", "--puts",
                              "80", "--duration", f"{options.seconds}s", "--yes"],
                             stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    polls, alarms = 0, []
    while True:
        try:
            print(bench.communicate(timeout=5)[0], flush=True)
            break
        except subprocess.TimeoutExpired:
            polls += 1
            alarms += [problems for _, problems in statuses(system).values() if problems][:1]
    log_event(f"  a node was unhealthy in {len(alarms)} of {polls} polls {alarms[:1] or ''}")
    failed = [f"paxos-ctl bench exited with {bench.returncode}"] if bench.returncode else []
    problems = [problem for alarm in alarms for problem in alarm.split("; ")]
    return failed + [problem for problem in problems if "is lagging" not in problem][:3]


def burst_on_slow_link(system: Paxos, _: Options) -> list[str]:
    """Checks that a follower on a slow link catches up without receiving much data twice.

    After a burst of writes, one write per second continues to use 40 % of the link.
    """
    def received_bytes() -> int:
        lines = Path(f"/proc/{system.processes[follower].pid}/net/dev").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if "eth0:" in line)

    def is_follower_healthy() -> bool:
        _is_leader, problems = system.status(follower)
        return not problems
    leader, writes = wait_for_leader(system), 0
    follower = followers(system, leader)[0]
    undo = low_bandwidth(system, follower, BURST_LINK_BYTES_PER_SECOND)
    bytes_before, began = received_bytes(), now()
    while writes < WRITES_MAX:
        has_caught_up = writes >= BURST_WRITES and is_follower_healthy()
        if has_caught_up and writes >= WRITES_MIN:
            break
        system.write(leader, "large", BURST_VALUE_BYTES, timeout=5)
        writes += 1
        time.sleep(0 if writes < BURST_WRITES else 1)
    system.read(follower, timeout=30)
    written_bytes = writes * BURST_VALUE_BYTES
    ratio = (received_bytes() - bytes_before) / written_bytes
    for step in undo:
        step()
    log_event(f"  {follower} received {ratio:.2f} times the {written_bytes // 10**6} MB written, "
              f"and caught up after {now() - began:.0f} s")
    if ratio > TRAFFIC_RATIO_MAX:
        return [f"the follower received more than {TRAFFIC_RATIO_MAX} times the data"]
    return []


def restart_without_dns(system: Paxos, _: Options) -> list[str]:
    """Restarts all nodes while DNS is down. They must still find each other."""
    undo = block_dns(system.members, NAME_SERVERS)
    stop_all(system)
    began = now()
    for node in system.members:
        system.start(node)
    for node in system.data_nodes():
        system.write(node, "small", size=1, timeout=30)
    log_event(f"  all nodes serve after {now() - began:.1f} s")
    undo()
    return []


# Each function returns its violations. Only restart_without_dns may cause an election.
LOADS: dict[str, Callable[[Paxos, Options], list[str]]] = {
    "largest-values": largest_values, "slow-disks": slow_disks, "full-load": full_load,
    "burst-on-thin-line": burst_on_slow_link, "restart-without-names": restart_without_dns}
NAMES = [*FAULTS, *LOADS]


def try_load(system: Paxos, name: str, options: Options) -> list[str]:
    """Runs a workload, and checks that the ballot (Raft's term) stays the same."""
    log_event(name)
    before = system.report(wait_for_leader(system))["ballot"]
    found = LOADS[name](system, options)
    after = system.report(wait_for_leader(system))["ballot"]
    if after != before and LOADS[name] is not restart_without_dns:
        found.append(f"the ballot went from {before} to {after}")
    return found


def perform(options: Options, found: list[str]) -> None:
    """Appends each violation to `found`. etcd's results are printed, but not checked."""
    names = options.faults or NAMES
    trials = [(name, role) for name in names if name in FAULTS for role in ("leader", "follower")]
    if options.is_slice:
        names, trials = ["restart-without-names"], SLICE
    network.make_hub()
    start_name_servers()
    system = Paxos(has_witness=options.nodes == 5, has_nat=options.nat)
    system.deploy()
    cooldown_end = now()
    for name, role in trials:
        # With --nat, the same node is the leader each time, so wait out its cooldown.
        if options.nat and role == "leader":
            time.sleep(max(0, cooldown_end - now()))
            cooldown_end = now() + FAULT_SECONDS + COOLDOWN_SECONDS
        trial, cause = try_fault(system, name, role), FAULTS[name].cause
        log_event(f"{name} at the {role} {trial.victim}: {summary(trial, cause)}")
        found += [f"{name} at the {role}: {message}" for message in violations(trial, cause)]
    for name in names:
        if name in LOADS:
            found += [f"{name}: {message}" for message in try_load(system, name, options)]
    stop_all(system)
    if options.with_etcd:
        etcd = Etcd()
        etcd.deploy()
        for name, role in trials:
            if FAULTS[name].applies_to_etcd:
                trial = try_fault(etcd, name, role)
                log_event(f"etcd: {name} at the {role}: {summary(trial, cause=None)}")
