# Two sites that hold the data, a witness at a third, and a read replica; all on this machine:
#
#   paxos-ctl deploy inventory/two-sites.yaml --yes
#
# For real hosts, replace ansible_connection and paxos_address by ansible_become: true, and leave
# the ports out. See docs/run/sites.md.
all:
  vars:
    paxos_cluster: sites
    ansible_connection: local
    paxos_address: 127.0.0.1
  hosts:
    east1: {paxos_id: 1, paxos_port: 7401, paxos_zone: east}
    east2: {paxos_id: 2, paxos_port: 7402, paxos_zone: east}
    west1: {paxos_id: 3, paxos_port: 7403, paxos_zone: west}
    west2: {paxos_id: 4, paxos_port: 7404, paxos_zone: west}
    witness: {paxos_id: 5, paxos_port: 7405, paxos_zone: third}
    replica: {paxos_id: 6, paxos_port: 7406, paxos_zone: office}
  children:
    # The leader is always at one of the two sites.
    paxos_proposers:
      hosts: {east1: , east2: , west1: , west2: }
    # Three of these five are a majority. The witness votes, and keeps no store.
    paxos_acceptors:
      hosts: {east1: , east2: , west1: , west2: , witness: }
    # The replica keeps a store, and has no vote.
    paxos_learners:
      hosts: {east1: , east2: , west1: , west2: , replica: }
