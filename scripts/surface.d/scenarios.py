"""The commands and HTTP requests whose responses make up the surface, in the order of execution.

The stored lists name a scenario by its command and flags, or by its route and parameters. To cover
another flag or parameter, add a scenario instead of extending an existing one.
"""

from __future__ import annotations

import json
from typing import NamedTuple, Sequence


class Scenario(NamedTuple):
    # A command, which gets `-o json`, or `SERVER METHOD TARGET`. `$NAME` is replaced by the field
    # NAME of the latest response that had such a field, or by a constant of `Observer`.
    line: str
    # The standard input, or the request's body.
    body: str = ""
    # The accepted exit codes or HTTP statuses. For a request, 0 stands for 200.
    statuses: Sequence[int] = (0,)
    # If this pattern is set, the command is repeated until its output matches.
    until: str = ""


def each(*lines: str) -> list[Scenario]:
    return [Scenario(line) for line in lines]


# The exit codes of a status command. A busy machine can make the cluster degraded.
SERVING = (0, 2)

TRANSACTION = json.dumps({"then": [
    {"op": "put", "key": "app/a", "value": "2", "prev": True},
    {"op": "put", "key": "app/ttl", "value": "2", "ttl_seconds": 600},
    {"op": "get", "key": "app/ttl"},
    {"op": "get", "prefix": "app/"},
    {"op": "get", "prefix": "app/", "count": True},
    {"op": "delete", "key": "app/b", "prev": True},
    {"op": "txn", "then": [{"op": "get", "key": "app/a"}]},
]})
# Neither the key nor the value is UTF-8.
BINARY_KEY = json.dumps({"then": [{"op": "put", "key_base64": "YXBwL/8=", "value_base64": "/w=="}]})
EXPORTED = '{"key": "imported", "value": "1"}\n'

DATA = [
    *each("paxos put app/a 1", "paxos put app/b 1", "paxos put app/ttl 1 --ttl 10m"),
    Scenario("paxos txn", BINARY_KEY),
    Scenario("paxos txn", TRANSACTION),
    Scenario("paxos put app/a 1 --if-absent", statuses=[3]),
    Scenario("paxos get missing", statuses=[3]),
    Scenario("paxos batch", "put app/b 1\nget app/b\nlist app/\ndelete app/b\nget missing\n"),
    Scenario("paxos import", EXPORTED),
    *each("paxos get app/ttl", "paxos list app/", "paxos list --keys-only", "paxos list --count",
          "paxos export", "paxos usage",
          "paxos watch --prefix app/ --from-revision 1 --prev --limit 8",
          "paxos watch app/a --initial --limit 1",
          "paxos watch app/a --progress --from-revision 1 --limit 1",
          "paxos watch --prefix --all --from-revision 1 --limit 1",
          "paxos history --prefix app/", "paxos history --prefix app/ --values",
          "paxos put old/a 1", "paxos delete --prefix old/ --dry-run", "paxos delete old/a",
          "paxos undo $revision", "paxos put old/b 1", "paxos delete --prefix old/",
          "paxos undo $revision --yes"),
]

COORDINATION = [
    *each("paxos lease grant 10m --note text", "paxos lock jobs --lease $lease",
          "paxos elect boss me --lease $lease", "paxos lease renew $lease",
          "paxos lease show $lease", "paxos lease list",
          "paxos lease grant 10m --id abc --lock jobs", "paxos lock --show jobs",
          "paxos elect --show boss", "paxos elect boss --observe --limit 1",
          "paxos elect nobody --observe --vacancies --limit 1",
          "paxos top --tab locks", "paxos lease revoke abc",
          "paxos lease grant 10m --id abd --lock free", "paxos lease prune 1s",
          "paxos lease prune --user operator", "paxos lock other", "paxos elect other me"),
    Scenario("paxos lock jobs --wait 0s", statuses=[3]),
]

PROBES = ["/livez", "/readyz", "/startupz", "/health", "/healthz", "/metrics"]
ETCD_PAGES = ["/livez", "/readyz", "/health", "/healthz", "/version", "/metrics"]
ETCD_GATEWAY = """
    kv/range kv/put kv/txn kv/deleterange kv/compaction watch lease/grant lease/keepalive
    lease/revoke lease/timetolive lease/leases kv/lease/revoke kv/lease/timetolive kv/lease/leases
    lock/lock lock/unlock election/campaign election/proclaim election/leader election/observe
    election/resign cluster/member/list maintenance/status maintenance/alarm maintenance/defragment
    maintenance/hash maintenance/hashkv maintenance/transfer-leadership auth/authenticate
    auth/status
""".split()

HTTP = [
    Scenario("sidecar PUT /v1/kv/KEY", "1"),
    Scenario("sidecar PUT /v1/kv/KEY?ttl=10m", "2"),
    Scenario("sidecar PUT /v1/kv/KEY?revision=0", "3", statuses=[409]),
    Scenario("sidecar POST /v1/txn", TRANSACTION),
    Scenario("sidecar POST /v1/import", EXPORTED),
    *each(*(f"sidecar {request}" for request in [
        "GET /v1/kv/KEY", "GET /v1/kv/?prefix=app/", "GET /v1/kv/?count=true",
        "GET /v1/watch/KEY?initial=true&limit=1",
        "GET /v1/watch?prefix=app/&from_revision=1&prev=true&limit=8",
        "GET /v1/history/KEY?values=true", "GET /v1/history?prefix=app/", "GET /v1/export",
        "DELETE /v1/kv/KEY", "DELETE /v1/kv/?prefix=old/",
        "POST /v1/lease?ttl=10m&id=abe&lock=http", "POST /v1/lease?ttl=10m&note=text",
        "POST /v1/lock/NAME?lease=$lease", "GET /v1/lock/NAME", "PUT /v1/lease/$lease",
        "GET /v1/lease/$lease", "GET /v1/lease", "DELETE /v1/lease/$lease",
        "POST /v1/election/NAME?lease=abe", "GET /v1/election/NAME?limit=1",
        "POST /v1/compact?revision=1", "GET /v1/cluster/leader", "GET /v1/cluster/members"])),
    # A route of etcd's JSON gateway rejects or ignores this body. Other paths return 404 or 501.
    *(Scenario(f"etcd POST /{path}", "invalid", [200, 400]) for path in
      ["v3alpha/kv/range", "v3beta/kv/range", *(f"v3/{path}" for path in ETCD_GATEWAY)]),
    *each(*(f"etcd GET {path}" for path in ETCD_PAGES)),
    *each(*(f"{server} GET {path}" for server in ["node", "sidecar", "sidecar-health"]
            for path in PROBES)),
]

INSPECTION = [
    # The status explains a transfer of leadership only until the next election.
    Scenario("paxos leader transfer n1"),
    Scenario("paxos status", statuses=SERVING, until='"placement":{'),
    Scenario("paxos-ctl status", statuses=SERVING, until='"placement":{'),
    *each("paxos health", "paxos health --live", "paxos health --ready", "paxos health --startup",
          "paxos members", "paxos leader", "paxos users", "paxos version", "paxos trust",
          "paxos trust publish", "paxos logs", "paxos logs --protocol --lines 10000",
          "paxos metrics", "paxos help", "paxos put traced 1", "paxos trace --key traced",
          "paxos top", "paxos top --tab keys", "paxos top --tab users", "paxos top --key app/ttl",
          "paxos config show", "paxos config explain log_level", "paxos config check $file",
          "paxos snapshot save saved", "paxos snapshot info saved", "paxos snapshot confirm",
          "paxos compact 2", "paxos-ctl top", "paxos-ctl logs", "paxos-ctl ssh-config",
          "paxos-ctl logs --protocol --lines 1000",
          "paxos-ctl init --local", "paxos-ctl completions bash",
          "paxos-ctl bench --duration 1s --clients 1 --keys 10", "paxos-ctl backup ./backup"),
    # These two checks may fail on a busy machine, and then print the same fields.
    Scenario("paxos-ctl verify --passive", statuses=[0, 1]),
    Scenario("paxos-ctl check", statuses=[0, 78]),
]

KEYS = each(
    "paxos-ctl keys issue alice --role read", "paxos-ctl keys diagnose $certificate",
    "paxos-ctl keys issue app --role read --write-to app --files-in /etc/app",
    "paxos-ctl keys renew --write-to app=app --files-in /etc/app",
    "paxos-ctl keys revoke alice --reason test", "paxos-ctl keys list --all",
    "paxos-ctl keys list", "paxos-ctl keys renew n1",
    "paxos-ctl keys schedule", "paxos-ctl keys rotate --ca operator --until learned",
    "paxos-ctl keys rollback", "paxos-ctl keys resume", "paxos-ctl keys repair")

CHANGES = [
    Scenario("paxos members accept-log n1"),
    Scenario("paxos members demote n3 --to learner"),
    Scenario("paxos status", statuses=SERVING, until='"gossip":{'),
    *each("paxos members promote n3 --to all", "paxos members address n3 127.0.0.1:$n3_port",
          "paxos members quorums --phase1 2 --phase2 2", "paxos version raise $cluster_version",
          "paxos members add n4 --id 4 --address 127.0.0.1:$unused_port", "paxos members remove n4",
          "paxos-ctl scale 3 --force", "paxos-ctl upgrade --force", "paxos-ctl kill n3"),
    Scenario("paxos status", statuses=SERVING, until=r'"unreachable_members":\[{'),
    Scenario("paxos status", statuses=SERVING, until=r'"faults":\[{'),
    *each("paxos-ctl start n3", "paxos-ctl restart n2 --force", "paxos-ctl audit",
          "paxos-ctl audit $run", "paxos members replace n3", "paxos leader resign"),
    # A setting that needs a restart remains a difference after the node has reloaded the file.
    Scenario("paxos-ctl exec --limit n1 -- "
             "sh -c 'echo log_segment: 8MiB >>$folder/n1/config.yaml'"),
    Scenario("paxos config diff", statuses=[2]),
    Scenario("paxos config reload"),
    Scenario("paxos-ctl plan", statuses=[2]),
]

DISASTER = [
    *each("paxos-ctl stop n2 n3", "paxos-ctl exec --limit n1 -- rm -r $folder/n2 $folder/n3"),
    Scenario("paxos-ctl recover --lost n2,n3", statuses=[2]),
    *each("paxos-ctl recover --lost n2,n3 --from n1 --confirm test",
          "paxos-ctl destroy --confirm test", "paxos-ctl restore ./backup", "paxos snapshot info"),
    # A restored node has a snapshot.
    Scenario("paxos status", statuses=SERVING, until='"snapshot":{'),
]

SCENARIOS = [
    Scenario("paxos-ctl keys init"),
    Scenario("paxos-ctl plan", statuses=[2]),
    Scenario("paxos-ctl deploy"),
    *DATA, *COORDINATION, *HTTP, *INSPECTION, *KEYS, *CHANGES, *DISASTER,
]

# The commands and routes whose JSON is not collected, with the reasons.
WITHOUT_SCENARIO = {
    **dict.fromkeys(["paxos", "paxos config", "paxos lease", "paxos snapshot", "paxos-ctl",
                     "paxos-ctl k8s", "paxos-ctl keys"], "It only groups other commands."),
    **dict.fromkeys(["paxos-ctl k8s render", "paxos-ctl k8s secret"],
                    "Kubernetes defines the fields, and scripts/manifests checks them."),
    "paxos register": "It prints only the output of the command that it runs.",
    "paxos sidecar": "It has no JSON output.",
    "paxos-ctl k8s reconcile": "It needs Kubernetes.",
    "paxos-ctl resume": "It needs an interrupted run, and prints the result of that run's command.",
    "paxos-ctl rollback": "It needs an earlier upgrade to a different binary.",
}

# The lines that are left out, because timing decides whether a run shows them.
UNSTABLE_FIELDS = "|".join([
    # These appear only if the machine is so busy that something stalls or fails.
    r"\.(stalled|failed)\[\]", r"\.faults\[\]\.peer$", r"paxos-ctl status .*\.faults\[\]",
    r"\.refusals_by_cause\.",
    # These appear only in protocol events that depend on the course of an election.
    r"(logs --protocol|trace) .*\.(detail|promised|votes)$",
    # `top` omits peers that respond late. Its samples repeat the fields of `paxos status`.
    r" top .*\.(peers\[\]|node\.status\.)",
])
