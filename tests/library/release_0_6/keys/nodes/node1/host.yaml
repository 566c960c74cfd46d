connection: local
directory: /tmp/sample.Q7b9hD/state/paxos/sample/node1
paths:
  node: node1
  directory: /tmp/sample.Q7b9hD/state/paxos/sample/node1
  listen:
  - 127.0.0.1:25911
  layout: Own
  supervised: false
