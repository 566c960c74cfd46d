"""Performs a run of `scripts/nemesis --generated`, and returns its history.

The simulator has generated a *plan*: a cluster, faults and a load (see health_plan.py). This module
deploys that cluster, and records requests and health reports while the faults occur. The simulator
checks the recorded history afterwards.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

import network
from fixtures.cluster import Failure, poll_until
from health_client_host import ClientHost
from health_injector import Injector
from health_plan import CLIENT_HOST, Plan
from health_recorder import NO_RESPONSE, Recorder, Timeline, call
from health_systems import Paxos
from processes import crashes, log_event, now
from records import Json

SETTLED_WITHIN = 90  # seconds
# From this CPU utilization on, a node may rightly report that it is short of CPU.
BUSY_SHARE = 0.8


class PlannedCluster(Paxos):
    def __init__(self, plan: Plan, injector: Injector) -> None:
        # The plan replaces the base class's members and roles.
        super().__init__(has_witness=False)
        self.plan, self.injector = plan, injector
        self.members = plan.nodes
        self.variables = {"paxos_quorum_phase1": plan.phase1, "paxos_quorum_phase2": plan.phase2}

    def with_role(self, role: str) -> list[str]:
        return self.plan.with_role(role)

    def host_name(self, node: str) -> str:
        return network.address(node)

    def start(self, node: str) -> None:
        """Starts a node under the fault injector. The first call also starts the router."""
        is_first_node = not self.processes
        if is_first_node:
            self.injector.start_router()
        self.injector.start_node(node, partial(super().start, node))

    def settle(self) -> None:
        """Waits until all nodes are healthy, the planned node leads, and a write succeeds."""
        def obstacle() -> object:
            """Returns what is still wrong, or None. It also transfers leadership if needed."""
            leader = self.plan.leader
            for node in self.members:
                status = call(node, "status")
                if status.get("health") != "healthy":
                    return f"{node}: {status.get('why', NO_RESPONSE)}"
                if status["leader"] != leader:
                    return f"leader transfer: {call(leader, f'leader transfer {leader}')}"
            written = call(leader, "put small x")
            return None if "revision" in written else f"put: {written}"

        # Require two passes in a row, so that a momentary success does not count.
        if not poll_until(SETTLED_WITHIN, lambda: not obstacle() and not obstacle()):
            raise Failure(f"the cluster did not become healthy before any fault: {obstacle()}")


def cpu_ticks() -> tuple[int, int]:
    """Returns the idle and the total CPU time of the machine."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    _user, _nice, _system, idle, iowait, *_others = ticks
    return idle + iowait, sum(ticks)


def record(plan: Plan) -> Json:
    """Executes the plan, and returns the history for the checker."""
    network.make_hub()
    network.add_host(CLIENT_HOST)
    injector = Injector(plan)
    cluster = PlannedCluster(plan, injector)
    cluster.deploy()
    nodes_started = now()
    cluster.settle()
    timeline = Timeline(injector.time)
    client_host = ClientHost(plan, timeline)
    recorder = Recorder(plan, timeline)

    def start_clients() -> None:
        recorder.start()
        client_host.start(recorder)

    log_event("the cluster is healthy, and the plan begins")
    nodes_uptime, ticks_before = now() - nodes_started, cpu_ticks()
    injector.run(cluster, start_clients)
    poll_until(plan.healthy_within / 1000, recorder.has_recovered)
    timeline.stop()
    idle, total = (after - before for after, before in zip(cpu_ticks(), ticks_before))
    busy_share = 1 - idle / total
    log_event(f"the machine was {busy_share:.0%} busy")
    # A node whose log the plan has deleted may exit. All other nodes must still be running.
    crashes.extend(f"{node} exited" for node in plan.intact_nodes()
                   if cluster.processes[node].has_exited())
    if client_host.sidecar.process.has_exited():
        crashes.append("the sidecar exited")
    if not injector.router.is_alive():
        crashes.append("the router process exited")
    if crashes:
        raise Failure("; ".join(dict.fromkeys(crashes)))
    return {"seed": plan.seed, "started": round(1000 * nodes_uptime), "samples": recorder.samples,
            "requests": sorted(recorder.requests, key=lambda request: request["ended"]),
            "claims": recorder.claims,
            "clients": [client.history for client in client_host.clients],
            "silent_watches": client_host.silent_watches,
            "is_machine_busy": busy_share >= BUSY_SHARE}
