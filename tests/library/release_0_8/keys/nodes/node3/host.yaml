connection: local
directory: /tmp/sample.10OglV/state/paxos/sample/node3
paths:
  node: node3
  directory: /tmp/sample.10OglV/state/paxos/sample/node3
  listen:
  - 127.0.0.1:25923
  layout: Own
  supervised: false
