connection: local
directory: /tmp/sample.Q7b9hD/state/paxos/sample/node2
paths:
  node: node2
  directory: /tmp/sample.Q7b9hD/state/paxos/sample/node2
  listen:
  - 127.0.0.1:25912
  layout: Own
  supervised: false
