# Three nodes on three hosts, as an example: replace the hosts with yours.
#
#   paxos-ctl check inventory/three-hosts.yaml
#   paxos-ctl deploy inventory/three-hosts.yaml
#
# paxos-ctl logs in at each host's own sshd with the stock ssh; each host must be in known_hosts.
# docs/reference/inventory.md lists all variables.
all:
  vars:
    paxos_cluster: three-hosts
    # The account for the host's sshd.
    ansible_user: ops
    # Become root with sudo, which must not ask for a password. Nodes run as the account "paxos".
    ansible_become: true
    # More arguments for ssh, such as a bastion.
    # ansible_ssh_common_args: -J bastion.example.org
    # The port of the node's own SSH server, for clients and other nodes.
    paxos_port: 7022
    # Everything that a node stores; /var/lib/paxos/CLUSTER by default. Use a disk that honours syncs.
    # paxos_data_dir: /data/paxos
    # Plain keys that are let in, besides certificates of `paxos-ctl keys issue`.
    # paxos_people:
    #   backup: {rights: "read,write:/backup/", key: "ssh-ed25519 AAAA... backup@host"}
  hosts:
    node1:
      paxos_id: 1
      # Where paxos-ctl logs in; clients and other nodes use it too, unless paxos_address is set.
      ansible_host: host1.example.org
      # The location, for people. Spread the nodes so that one power cut stops only one of them.
      paxos_zone: north
    node2:
      paxos_id: 2
      ansible_host: host2.example.org
      paxos_zone: east
    node3:
      paxos_id: 3
      # Other nodes reach this one at an address of their own network.
      ansible_host: host3.example.org
      paxos_address: 10.0.0.3
      paxos_zone: west
