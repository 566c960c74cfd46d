connection: local
directory: /tmp/sample.10OglV/state/paxos/sample/node2
paths:
  node: node2
  directory: /tmp/sample.10OglV/state/paxos/sample/node2
  listen:
  - 127.0.0.1:25922
  layout: Own
  supervised: false
