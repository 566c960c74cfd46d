# Written by paxos-ctl. Keep it with the keys: it is what keeps a second genesis from being handed out.
version: 1
cluster: probe
cluster_id: 5eb322c100e551a67a4085de8299d46c
window: 4096
phase1: 2
phase2: 2
nodes:
- name: node1
  id: 1
  address: 127.0.0.1:19311
  proposer: 1
  generation: 5f71316260283e95
  learner: true
  genesis: given
- name: node2
  id: 2
  address: 127.0.0.1:19312
  proposer: 2
  generation: 7c6fc208242b3ec9
  learner: true
  genesis: given
- name: node3
  id: 3
  address: 127.0.0.1:19313
  proposer: 3
  generation: 8aa389511ab39c3e
  learner: true
  genesis: given
