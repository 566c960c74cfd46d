# Written by paxos-ctl. Keep it with the keys: it is what keeps a second genesis from being handed out.
version: 1
cluster: sample
cluster_id: 046bbe6d2ea83565e344b7f14ec83da9
window: 4096
phase1: 2
phase2: 2
nodes:
- name: node1
  id: 1
  address: 127.0.0.1:25921
  proposer: 1
  generation: c6c7ee0326e985c3
  learner: true
  genesis: given
- name: node2
  id: 2
  address: 127.0.0.1:25922
  proposer: 2
  generation: 1589f213a28f08dd
  learner: true
  genesis: given
- name: node3
  id: 3
  address: 127.0.0.1:25923
  proposer: 3
  generation: 58d5e47a427cd318
  learner: true
  genesis: given
