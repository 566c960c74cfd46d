# Written by paxos-ctl. Keep it with the keys: it is what keeps a second genesis from being handed out.
version: 1
cluster: sample
cluster_id: 13de7f62e38341794138f723d44bdbe4
window: 4096
phase1: 2
phase2: 2
nodes:
- name: node1
  id: 1
  address: 127.0.0.1:25911
  proposer: 1
  generation: 227ccbd38a0aefd6
  learner: true
  genesis: given
- name: node2
  id: 2
  address: 127.0.0.1:25912
  proposer: 2
  generation: ce109e578b6b21aa
  learner: true
  genesis: given
- name: node3
  id: 3
  address: 127.0.0.1:25913
  proposer: null
  generation: 57a295eaf6415113
  learner: false
  genesis: given
