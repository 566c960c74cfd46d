# Written by paxos-ctl. Keep it with the keys: it is what keeps a second genesis from being handed out.
version: 1
cluster: sample
cluster_id: ccb0a4e395e72912ac83378fa72bd991
window: 4096
phase1: 2
phase2: 2
nodes:
- name: node1
  id: 1
  address: 127.0.0.1:25921
  proposer: 1
  generation: 97080a90590aaaee
  learner: true
  genesis: given
- name: node2
  id: 2
  address: 127.0.0.1:25922
  proposer: 2
  generation: 07b15f545a5a263e
  learner: true
  genesis: given
- name: node3
  id: 3
  address: 127.0.0.1:25923
  proposer: 3
  generation: 23bc8b1c48230606
  learner: true
  genesis: given
