"""The command line."""

from __future__ import annotations

import argparse
import sys
from dataclasses import dataclass
from typing import Callable, NoReturn

from faults import FAULTS
from fixtures.programs import Programs, add_programs_option, find_programs

RIGHT, WRONG, USAGE, CANNOT_RUN = 0, 1, 64, 69

DETAILS = """\
It needs root, Linux 5.3, Python 3.9, ip, nft, ssh, unshare and setpriv. With --health it also
needs tc, ss and strace, and with --etcd an etcd on the PATH. --generated needs /dev/net/tun and
seccomp, on x86_64 or aarch64. It also builds the simulator, unless PAXOS_SIM names that program.

Each holder of the lock appends its token to one file ten times a second. About half of the
commands under paxos lock ignore SIGTERM. A transfer moves an amount between two of five
accounts, and is retried with the same request id.

Injected faults:

A fault lasts 1, 3, 6 or 9 seconds. A change of the members lasts as long as paxos-ctl deploy
needs.

- leader-alone, bridge, all-alone: the leader is cut off from all other nodes, or from half of
  them; all nodes are cut off from each other.
- leader-deaf, leader-mute, leader-takes-no-calls: packets to the leader are dropped; packets
  from it; only connections to its port.
- minority-with-holder, takeover: the leader and the lock's holder are in a minority; in
  takeover until another client has the lock, while the holder tries to continue.
- holder-cut, holder-deaf, clients-lose-a-node: the holder reaches no node, or receives nothing;
  no client reaches one node.
- loss: each node drops 15% of the packets that it receives.
- slow-disks, slow-links: each sync of every node takes 1.5 s; every node's link carries 8 KB/s.
  The clients then hedge their writes. late_transfers counts the writes that took over 2 s.
  These two need tc and strace, and are injected only if --faults names them, for 60 s and
  20 s.
- pause-leader, pause-node, pause-holder, pause-sidecar: SIGSTOP, then SIGCONT.
- kill-leader, kill-all, kill-holder, kill-sidecar: SIGKILL, then a new start.
- demote-leader, drop-store: the leader becomes a learner, or a node a client; then it gets its
  roles back.
- add-node, remove-oldest, remove-leader: a new host joins, or a member is removed. A long run
  replaces all the first nodes.

Checks of a history:

- Lock. No holder writes after the next one has begun. The tokens of fenced writes never
  decrease.
- Transfers. The total is the same at every revision and in every read. No transfer is applied
  twice, and each answer agrees with the history.
- Watches. All watchers receive the same events, once and in order. The history that each node
  keeps agrees with them.
- Renewed leases. None ends early. Each ends within 5 s after its TTL, not counting the faults
  and the 2 s after each.
- Leases that are never renewed. Their remaining time is read up to ten times a second, and
  never grows: this finds a short reset. None ends early, or gains more than 1 s while the
  cluster serves. kill-all and all-alone take at most 4 s from them.
- Progress. Watches and transfers continue within 30 s after a change of the members, and the
  lock passes on within 30 s after the last fault. Every client succeeds after the last change
  of the members. No node, sidecar or watcher ends by itself.

--self-test gives each check right and wrong observations. Two mistakes can also be planted in a
real run, which must then fail. The first resets one lease by about two seconds, and the second
leaves a watcher at a removed node.

- scripts/nemesis --slice --plant renewal
- scripts/nemesis --faults remove-oldest --seconds 0 --plant pinned-client

The slice:

--slice injects remove-leader, takeover, kill-all and pause-leader, with fixed lengths and short
turns at the lock. The list is the same on a slow machine, where the run takes longer: it waits
for conditions, up to limits of 30 s or more. Unlike a long run, it does not count time in which
writes stalled, or the 2 s after it, towards the lateness of a renewed lease.

Cleanup:

A run has its own process ids, mounts and network, so several can run at once, and the kernel
removes all of that when it ends. Its files are in /tmp/nemesis.*, which it removes too, also
after a failure or Ctrl-C. Only SIGKILL leaves that folder behind. A run that fails prints the
end of each log. --keep keeps the folder, with the logs, the data of the nodes and
observations.json.

Limits:

- The seed fixes the order and lengths of the faults, and not the timing of the processes. A
  failure may need several runs to recur, so use --keep.
- Faults overlap only with --generated. Clocks have none, disks only with --health or
  --generated, and a killed node keeps what it had not synced.
- The remaining time of a lease is read in whole seconds, so a reset by less than a second can
  be missed.
- The Python client does not learn new members. The script opens a new one with the current
  ssh_config when only one of its nodes is left.
- pause-holder and kill-holder act on paxos lock only. The Python client is not run through a
  socket or with asyncio, and etcd's API is not used.

Exit status: 0 right, 1 wrong, 64 wrong usage, 69 cannot run here.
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
    plant: str | None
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


def parse(names: Callable[[bool], list[str]]) -> Options:
    parser = Parser(
        prog="scripts/nemesis",
        description="Runs locks, transfers, watches and leases under faults. Needs root.",
        epilog=DETAILS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seconds", type=int, metavar="N", help="begin new faults for this long (default: 60)")
    add("--slice", action="store_true", help="the short run for CI, with a fixed list of faults")
    add("--seed", type=int, default=1, metavar="N",
        help="chooses the faults and their lengths (default: 1)")
    add("--nodes", type=int, choices=[3, 5], help="default: 3 for an odd seed, else 5")
    add("--faults", type=lambda text: text.split(","), default=[], metavar="A,B",
        help="only these, in this order, and each at least once")
    add_programs_option(parser)
    add("--keep", action="store_true", help="keep the folder with the logs and the data")
    add("--plant", choices=["renewal", "pinned-client"],
        help="make a mistake on purpose, which a check must report")
    add("--health", action="store_true",
        help="judge faults that leave a node half alive; see docs/internals/testing.md. Five "
             "nodes are two sites and a witness, and --seconds is the length of the full load")
    add("--nat", action="store_true",
        help="the life of two nodes behind NAT and one outside; --faults names its stages. With "
             "--health: the faults hit a node that no peer can dial")
    add("--generated", action="store_true",
        help="draw a cluster, faults and a load from the seed, and check the health reports; see "
             "docs/internals/testing.md")
    add("--runs", type=int, default=1, metavar="N",
        help="with --generated: run this many seeds, one after another, from --seed on")
    add("--plans", action="store_true",
        help="with --generated: only print the plans; needs no root")
    add("--etcd", action="store_true", help="with --health: then the same faults at etcd")
    add("--self-test", action="store_true", help="only test the checks; needs no root")
    given = parser.parse_args()
    if given.slice and (given.faults or given.seconds is not None):
        parser.error("--slice has its own faults; leave out --faults and --seconds")
    if given.generated and (given.slice or given.faults or given.seconds is not None
                            or given.nodes or given.plant or given.health or given.nat):
        parser.error("--generated takes only --seed, --runs, --plans, --programs and --keep")
    if not given.generated and (given.runs != 1 or given.plans):
        parser.error("--runs and --plans need --generated")
    if given.runs < 1:
        parser.error("--runs must be at least 1")
    if given.etcd and not given.health:
        parser.error("--etcd needs --health")
    if given.nat and not given.health and given.nodes == 5:
        parser.error("--nat has three nodes, except with --health")
    known = names(given.health) if given.health or given.nat else list(FAULTS)
    for name in given.faults:
        if name not in known:
            parser.error(f"no fault is named {name!r}; there are: {', '.join(known)}")
    return Options(
        seconds=60 if given.seconds is None else given.seconds,
        seed=given.seed,
        nodes=given.nodes or (3 if given.seed % 2 or given.nat else 5),
        faults=given.faults,
        is_slice=given.slice,
        programs=find_programs(given.programs),
        keep=given.keep,
        plant=given.plant,
        self_test=given.self_test,
        health=given.health,
        with_etcd=given.etcd,
        nat=given.nat,
        generated=given.generated,
        runs=given.runs,
        only_plans=given.plans,
    )
