"""Parses the command line of scripts/nemesis, and holds its help text."""

from __future__ import annotations

import argparse
import sys
from dataclasses import dataclass
from typing import Callable, NoReturn

from faults import FAULTS
from fixtures.programs import Programs, add_programs_option, find_programs

PASSED, FAILED, USAGE, CANNOT_RUN = 0, 1, 64, 69

DETAILS = """\
It needs root, Linux 5.3, Python 3.9, ip, nft, ssh, unshare and setpriv. With --health it also
needs tc, ss and strace, and with --etcd an etcd on the PATH. --generated needs /dev/net/tun and
seccomp, on x86_64 or aarch64. It also builds the simulator, unless PAXOS_SIM names that program.

Each holder of the lock appends its token to one file ten times a second. About half of the
commands under paxos lock ignore SIGTERM. A transfer moves an amount between two of five
accounts, and is retried with the same request id.

Impatient clients use further locks and elections, over a sidecar's HTTP and etcd APIs. They give
up on requests at random, repeat them, and lock again with the same lease.

Injected faults:

A fault lasts 1, 3, 6 or 9 seconds. A membership change lasts until paxos-ctl deploy has finished.

- leader-alone, bridge: the leader is cut off from all other nodes, or from half of them.
- all-alone: all nodes are cut off from each other.
- leader-deaf, leader-mute: the other nodes' packets to the leader, or from it, are dropped.
- leader-takes-no-calls: the other nodes cannot connect to the leader's port.
- minority-with-holder: the leader and the lock's holder are partitioned into a minority.
- takeover: the same partition lasts until another client has the lock, while the old holder
  tries to continue.
- holder-cut, holder-deaf: the holder is cut off from all nodes, or receives nothing from them.
- clients-lose-a-node: one node is cut off from all clients.
- loss: each node drops 15% of the packets that it receives.
- slow-disks, slow-links: each sync of every node takes 1.5 s; every node's link carries 8 KB/s.
  The clients then hedge: they also send each write to a second node. The figure late_transfers
  counts the writes that took over 2 s. These two faults need tc and strace, last 60 s and 20 s,
  and are injected only if --faults names them.
- pause-leader, pause-node, pause-holder, pause-sidecar: SIGSTOP, then SIGCONT.
- kill-leader, kill-all, kill-holder, kill-sidecar: SIGKILL, then a restart.
- demote-leader, drop-store: the leader is demoted to a learner, or a node is demoted to a client,
  which stores no data. Afterwards, the node gets its roles back.
- add-node, remove-oldest, remove-leader: a new host joins, or a member is removed. A long run
  replaces all the original nodes.

Checks of a history:

- Lock. No holder writes after the next one has begun. The tokens of fenced writes never
  decrease.
- Impatient clients. No two of them hold a lock at once. If a lock request fails with an error
  that implies that nothing was changed, its key is not in the queue afterwards.
- Transfers. The total is the same at every revision and in every read. No transfer is applied
  twice, and each response agrees with the history.
- Watches. All watchers receive the same events, once and in order. The history that each node
  keeps agrees with them.
- Renewed leases. No lease expires early. Each expires within 5 s after its TTL, not counting the
  faults and the 2 s after each fault.
- Leases that are never renewed. Their remaining time is read up to ten times a second, and must
  never grow. No lease expires early, or gains more than 1 s while the cluster is available.
  kill-all and all-alone use up at most 4 s of a lease's TTL.
- Progress. Watches and transfers continue within 30 s after a membership change, and a new
  client gets the lock within 30 s after the last fault. Every client succeeds after the last
  membership change. No node, sidecar or watcher exits unexpectedly.

--self-test gives each check valid and invalid observations. --plant adds a deliberate mistake to a
real run, which must then fail. The first command below extends one lease by about two seconds,
and the second leaves a watcher connected to a removed node.

- scripts/nemesis --slice --plant renewal
- scripts/nemesis --faults remove-oldest --seconds 0 --plant pinned-client

The slice:

--slice injects remove-leader, takeover, kill-all and pause-leader, with fixed durations, and
clients hold the lock only briefly. On a slow machine, the run injects the same faults but takes
longer, because it waits for conditions, with timeouts of 30 s or more. Unlike a long run, it lets
a renewed lease expire late by the time in which writes stalled, plus 2 s for each stall.

Cleanup:

A run has its own process ids, mounts and network, so several can run at once, and the kernel
removes all of that when it ends. Its files are in /tmp/nemesis.*, which it removes too, also
after a failure or Ctrl-C. Only SIGKILL leaves that folder behind. A run that fails prints the
end of each log. --keep keeps the folder, with the logs, the data of the nodes and
observations.json.

Limits:

- The seed fixes the order and lengths of the faults, and not the timing of the processes. A
  failure may need several runs to recur, so use --keep.
- Faults overlap only with --generated. There are no clock faults. Disk faults, other than
  slow-disks, need --health or --generated. A killed node keeps the writes that it had not synced.
- The remaining time of a lease is read in whole seconds, so a reset by less than a second can
  be missed.
- The Python client does not discover new members. The script opens a new client with the current
  ssh_config when only one of the nodes that the client knows is left.
- pause-holder and kill-holder act on paxos lock only. The Python client is not run through a
  socket or with asyncio. etcd's API is used only for locks, and only as JSON.

Exit status: 0 passed, 1 failed, 64 invalid arguments, 69 cannot run here.
"""


@dataclass
class Options:
    seconds: int
    seed: int
    nodes: int
    faults: list[str]
    is_slice: bool
    programs: Programs
    keep: bool
    plant: str | None  # the deliberate mistake to make, if any
    self_test: bool
    health: bool = False
    with_etcd: bool = False
    nat: bool = False
    generated: bool = False
    runs: int = 1
    only_plans: bool = False


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        self.exit(USAGE, f"nemesis: {message}\n")


def parse(fault_names: Callable[[bool], list[str]]) -> Options:
    """`fault_names(is_health)` returns the names for --faults with --health or --nat."""
    parser = Parser(
        prog="scripts/nemesis",
        description="Runs locks, transfers, watches and leases under faults. Needs root.",
        epilog=DETAILS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seconds", type=int, metavar="N", help="inject faults for this long (default: 60)")
    add("--slice", action="store_true", help="the short run for CI, with a fixed list of faults")
    add("--seed", type=int, default=1, metavar="N",
        help="chooses the faults and their lengths (default: 1)")
    add("--nodes", type=int, choices=[3, 5], help="default: 3 for an odd seed, else 5")
    add("--faults", type=lambda text: text.split(","), default=[], metavar="A,B",
        help="inject only these faults, in this order, and each at least once")
    add_programs_option(parser)
    add("--keep", action="store_true", help="keep the folder with the logs and the data")
    add("--plant", choices=["renewal", "pinned-client"],
        help="make a mistake on purpose, which a check must report")
    add("--health", action="store_true",
        help="test gray failures, such as a slow disk; see docs/internals/testing.md. With five "
        "nodes, one is a witness. --seconds is the duration of the workload full-load")
    add("--nat", action="store_true",
        help="test a cluster with two nodes behind NAT and one outside; --faults selects stages. "
        "With --health: inject the faults on a node that no peer can connect to")
    add("--generated", action="store_true",
        help="draw a cluster, faults and a load from the seed, and check the health reports; see "
        "docs/internals/testing.md")
    add("--runs", type=int, default=1, metavar="N",
        help="with --generated: run this many seeds, one after another, from --seed on")
    add("--plans", action="store_true",
        help="with --generated: only print the plans; needs no root")
    add("--etcd", action="store_true", help="with --health: also inject the faults into etcd")
    add("--self-test", action="store_true", help="only test the checks; needs no root")
    args = parser.parse_args()
    if args.slice and (args.faults or args.seconds is not None):
        parser.error("--slice has its own faults; leave out --faults and --seconds")
    if args.generated and (args.slice or args.faults or args.seconds is not None
                           or args.nodes or args.plant or args.health or args.nat):
        parser.error("--generated takes only --seed, --runs, --plans, --programs and --keep")
    if not args.generated and (args.runs != 1 or args.plans):
        parser.error("--runs and --plans need --generated")
    if args.runs < 1:
        parser.error("--runs must be at least 1")
    if args.etcd and not args.health:
        parser.error("--etcd needs --health")
    if args.nat and not args.health and args.nodes == 5:
        parser.error("--nat has three nodes, except with --health")
    known = fault_names(args.health) if args.health or args.nat else list(FAULTS)
    for name in args.faults:
        if name not in known:
            parser.error(f"no fault is named {name!r}; there are: {', '.join(known)}")
    return Options(
        seconds=60 if args.seconds is None else args.seconds,
        seed=args.seed,
        nodes=args.nodes or (3 if args.seed % 2 or args.nat else 5),
        faults=args.faults,
        is_slice=args.slice,
        programs=find_programs(args.programs),
        keep=args.keep,
        plant=args.plant,
        self_test=args.self_test,
        health=args.health,
        with_etcd=args.etcd,
        nat=args.nat,
        generated=args.generated,
        runs=args.runs,
        only_plans=args.plans,
    )
