# Three nodes on this machine:
#
#   paxos-ctl deploy inventory/local.yaml --yes
#
# This is an Ansible inventory in YAML. docs/reference/inventory.md lists all variables. Data is
# stored in ~/.local/state/paxos/local/NODE/, keys in keys/local/ beside this file's folder.
all:
  vars:
    # The cluster's name: part of every certificate and of the directories above.
    paxos_cluster: local
    # Run the nodes on this machine, without sshd. They are background processes: after a reboot,
    # deploy again.
    ansible_connection: local
    # Where clients and other nodes reach a node. 127.0.0.1 keeps the cluster private to this machine.
    paxos_address: 127.0.0.1
  hosts:
    node1:
      # The node's id. Never change it, and never reuse it for another node.
      paxos_id: 1
      # The port of the node's SSH server.
      paxos_port: 7101
    node2:
      paxos_id: 2
      paxos_port: 7102
    node3:
      paxos_id: 3
      paxos_port: 7103
