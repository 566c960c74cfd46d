connection: local
directory: /tmp/sample.Q7b9hD/state/paxos/sample/node3
paths:
  node: node3
  directory: /tmp/sample.Q7b9hD/state/paxos/sample/node3
  listen:
  - 127.0.0.1:25913
  layout: Own
  supervised: false
