connection: local
directory: /tmp/sample.10OglV/state/paxos/sample/node1
paths:
  node: node1
  directory: /tmp/sample.10OglV/state/paxos/sample/node1
  listen:
  - 127.0.0.1:25921
  layout: Own
  supervised: false
