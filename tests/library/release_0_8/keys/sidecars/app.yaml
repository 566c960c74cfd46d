connection: local
place:
  name: app
  cluster: sample
  directory: /tmp/sample.10OglV/state/paxos/sample/sidecar@app
  supervised: false
owner: |
  host app of cluster ccb0a4e395e72912ac83378fa72bd991
delivered: a42f7121f0ba6a0b39c0837d689959e5e97a182dba9d0131913534a7b81d9604
has_copies: false
