# Nine nodes on this machine, each with one role:
#
#   paxos-ctl deploy inventory/local-roles.yaml --yes
#
# Once one of the groups paxos_proposers, paxos_acceptors, paxos_learners and paxos_clients exists, a
# node has exactly the roles of its groups. Without these groups every node has all three roles. See
# docs/run/operations.md.
all:
  vars:
    paxos_cluster: roles
    ansible_connection: local
    paxos_address: 127.0.0.1
  children:
    # One of them leads; the others are ready to take over.
    paxos_proposers:
      hosts:
        p1: {paxos_id: 1, paxos_port: 7201}
        p2: {paxos_id: 2, paxos_port: 7202}
        p3: {paxos_id: 3, paxos_port: 7203}
    # They vote; two of the three must run.
    paxos_acceptors:
      hosts:
        a1: {paxos_id: 4, paxos_port: 7204}
        a2: {paxos_id: 5, paxos_port: 7205}
        a3: {paxos_id: 6, paxos_port: 7206}
    # They store the data and answer reads.
    paxos_learners:
      hosts:
        l1: {paxos_id: 7, paxos_port: 7207}
        l2: {paxos_id: 8, paxos_port: 7208}
    # It has no role: it accepts requests and passes them on.
    paxos_clients:
      hosts:
        c1: {paxos_id: 9, paxos_port: 7209}
