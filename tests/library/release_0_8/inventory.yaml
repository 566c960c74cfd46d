all:
  vars: {paxos_cluster: sample, ansible_connection: local, paxos_http: "off",
    paxos_address: 127.0.0.1}
  hosts:
    node1: {paxos_id: 1, paxos_port: 25921}
    node2: {paxos_id: 2, paxos_port: 25922}
    node3: {paxos_id: 3, paxos_port: 25923}
paxos_sidecars:
  hosts:
    app: {paxos_sidecar_rights: "write:app/"}
