connection: local
place:
  name: app
  cluster: sample
  directory: /tmp/sample.4hMBvM/state/paxos/sample/sidecar@app
  supervised: false
owner: |
  host app of cluster 046bbe6d2ea83565e344b7f14ec83da9
delivered: af55e99fb52a35d56410adcadd5b003d184724449082a580377db8b727702d98
has_copies: false
