# Recording rules and alerts for Prometheus. docs/run/monitoring.md says how to load them,
# docs/runbooks.md what to do when an alert fires, and rules-test.yaml holds their tests.
#
# Every target needs the labels `cluster` and `node`, and a job with `paxos` in its name.
# prometheusrule.yaml holds the same rules for the Prometheus Operator. After a change, rewrite it
# with `UPDATE_GOLDEN=1 cargo test --test library monitoring`.
groups:
  - name: paxos
    rules:
      # Failures of the service. A client's own mistakes and unmet conditions are ordinary answers.
      - record: cluster:paxos_api_requests_failed:ratio_rate5m
        expr: >-
          sum by (cluster) (rate(paxos_api_requests_total{code=~"internal|corrupt|no_quorum|unknown_outcome|busy|no_space"}[5m]))
          / sum by (cluster) (rate(paxos_api_requests_total[5m]))
      - record: cluster:paxos_commit_seconds:p99_rate5m
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(paxos_commit_seconds_bucket[5m])))

      # Without any answering node there is no paxos_has_leader; `up` stands in for it. Sidecars have no `cluster`.
      - alert: PaxosNoLeader
        expr: (max by (cluster) (paxos_has_leader) or 0 * max by (cluster) (up{job=~".*paxos.*", cluster!=""})) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Paxos cluster {{ $labels.cluster }} has no leader
          description: No node of {{ $labels.cluster }} knows a leader, so reads and writes wait and then fail.
          runbook_url: docs/runbooks.md#paxosnoleader
      - alert: PaxosRequestsFailing
        expr: cluster:paxos_api_requests_failed:ratio_rate5m > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Requests to Paxos cluster {{ $labels.cluster }} fail
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.cluster }} fail for reasons that are not the client's."
          runbook_url: docs/runbooks.md#paxosrequestsfailing
      # Only the leader hears from all nodes, so its figure is used. Some clusters have a margin of 0 by
      # design, so there must also be a fault. Nodes up to version 0.4 report no configured margin.
      - alert: PaxosQuorumAtRisk
        expr: >-
          min by (cluster) (paxos_quorum_margin <= 0 and paxos_is_leader == 1
          and (paxos_quorum_margin < paxos_quorum_margin_configured or paxos_acceptors_missing > 0
          or (paxos_members_up < paxos_members unless paxos_quorum_margin_configured)))
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Paxos cluster {{ $labels.cluster }} cannot lose another node
          description: "{{ $labels.cluster }} still has a leader, but the next node that fails can stop it. Margin: {{ $value }}."
          runbook_url: docs/runbooks.md#paxosquorumatrisk
      # The average keeps the alert active if the probes are fast now and then.
      - alert: PaxosServiceSlow
        expr: count by (cluster) (avg_over_time(paxos_service_slow[1m]) >= 0.5)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Paxos cluster {{ $labels.cluster }} serves requests slowly
          description: "Test reads or writes in {{ $labels.cluster }} are slow or do not complete, so clients may time out and lose their locks. Affected nodes: {{ $value }}."
          runbook_url: docs/runbooks.md#paxosserviceslow
      - alert: PaxosMemberDown
        expr: max by (cluster, peer) (paxos_peer_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.peer }} of Paxos cluster {{ $labels.cluster }} is down
          description: No other node of {{ $labels.cluster }} reaches {{ $labels.peer }}.
          runbook_url: docs/runbooks.md#paxosmemberdown
      - alert: PaxosMemberFenced
        expr: max by (cluster, node) (paxos_fenced) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} of Paxos cluster {{ $labels.cluster }} no longer votes
          description: The log of {{ $labels.node }} lacks promises that its peers received from it, so it is fenced and does not vote.
          runbook_url: docs/runbooks.md#paxosmemberfenced
      # A rolling restart makes two or three.
      - alert: PaxosLeaderUnstable
        expr: max by (cluster) (increase(paxos_leader_changes_total[15m])) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Paxos cluster {{ $labels.cluster }} keeps changing its leader
          description: '{{ $labels.cluster }} changed its leader {{ $value | printf "%.0f" }} times in 15 minutes. Requests wait during each change.'
          runbook_url: docs/runbooks.md#paxosleaderunstable
      - alert: PaxosWritesSlow
        expr: cluster:paxos_commit_seconds:p99_rate5m > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes to Paxos cluster {{ $labels.cluster }} are slow
          description: The p99 commit latency of {{ $labels.cluster }} is {{ $value | humanizeDuration }}.
          runbook_url: docs/runbooks.md#paxoswritesslow
      - alert: PaxosMemberLagging
        expr: max by (cluster, node) (paxos_applied_lag_slots) > 1000 or max by (cluster, node) (paxos_applied_lag_slots and paxos_applied_lag_seconds > 5)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} of Paxos cluster {{ $labels.cluster }} is behind
          description: "{{ $labels.node }} has not caught up for 5 minutes. Chosen entries that it has not applied: {{ $value | humanize }}."
          runbook_url: docs/runbooks.md#paxosmemberlagging
      # Stores are equal, so the node with the smallest limit is the first above it.
      - alert: PaxosStoreNearlyFull
        expr: max by (cluster) (paxos_store_bytes / (paxos_store_bytes_max > 0)) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data of Paxos cluster {{ $labels.cluster }} reaches its limit
          description: "The store takes {{ $value | humanizePercentage }} of the memory that it may take on one of the nodes of {{ $labels.cluster }}. At 100 % writes that add data fail."
          runbook_url: docs/runbooks.md#paxosstorenearlyfull
      # The label prefix is empty unless the nodes have the setting quota_metrics_by_prefix.
      - alert: PaxosQuotaNearlyFull
        expr: max by (cluster, prefix) (paxos_quota_used_ratio) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A quota of Paxos cluster {{ $labels.cluster }} is nearly full
          description: "The keys under {{ or $labels.prefix `a prefix` }} use {{ $value | humanizePercentage }} of their quota. At 100 % writes that add data there fail."
          runbook_url: docs/runbooks.md#paxosquotanearlyfull
      - alert: PaxosHistoryShort
        expr: max by (cluster) (paxos_history_short) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Paxos cluster {{ $labels.cluster }} keeps less than five minutes of history
          description: "Changes are dropped early for lack of memory in {{ $labels.cluster }}. Watchers that are away for a few minutes have to read their keys again."
          runbook_url: docs/runbooks.md#paxoshistoryshort
      - alert: PaxosWatchersLagging
        expr: max by (cluster, node) (paxos_watchers_lagging) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Watchers at Paxos node {{ $labels.node }} fall behind
          description: "Watches at {{ $labels.node }} of {{ $labels.cluster }} that are more than five seconds behind: {{ $value }}."
          runbook_url: docs/runbooks.md#paxoswatcherslagging
      - alert: PaxosDiskFull
        expr: max by (cluster, node) (paxos_log_disk_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of Paxos node {{ $labels.node }} is full
          description: "{{ $labels.node }} of {{ $labels.cluster }} cannot vote until its data disk has space. The logs of the other nodes grow at the same rate."
          runbook_url: docs/runbooks.md#paxosdiskfull
      - alert: PaxosLaneStalled
        expr: max by (cluster, node) (paxos_lanes_stalled) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Large messages of Paxos node {{ $labels.node }} do not arrive
          description: "Small messages of {{ $labels.node }} of {{ $labels.cluster }} pass and large ones do not, most often because of a wrong MTU. Peers: {{ $value }}."
          runbook_url: docs/runbooks.md#paxoslanestalled
      - alert: PaxosProcessorShort
        expr: max by (cluster, node) (paxos_processor_short) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Paxos node {{ $labels.node }} is short of processor time
          description: "{{ $labels.node }} of {{ $labels.cluster }} is held up for more than half of the time. It answers late, and may cause elections."
          runbook_url: docs/runbooks.md#paxosprocessorshort
      - alert: PaxosLoopStalled
        expr: max by (cluster, node) (paxos_loop_stalled) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Part of Paxos node {{ $labels.node }} hangs
          description: "{{ $labels.node }} of {{ $labels.cluster }} has loops that do not finish a step, most often because its disk hangs. Loops: {{ $value }}."
          runbook_url: docs/runbooks.md#paxosloopstalled
      - alert: PaxosLogDamaged
        expr: max by (cluster, node) (increase(paxos_log_unreadable_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: The log of Paxos node {{ $labels.node }} is damaged
          description: "{{ $labels.node }} of {{ $labels.cluster }} could not read back entries that it stored. Its disk may be failing."
          runbook_url: docs/runbooks.md#paxoslogdamaged
      # Every node compares its store with the others. One damaged store of three differs from two.
      - alert: PaxosStoresDiffer
        expr: max by (cluster) (paxos_stores_differing > 0 or increase(paxos_stores_discarded_total[1h]) > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The nodes of Paxos cluster {{ $labels.cluster }} hold different data
          description: The stores of two nodes of {{ $labels.cluster }} differed at the same slot, so memory, a disk or the program damaged data of one of them.
          runbook_url: docs/runbooks.md#paxosstoresdiffer
      - alert: PaxosSingleStore
        expr: max by (cluster) (paxos_single_store) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Fewer than two nodes of Paxos cluster {{ $labels.cluster }} answer with its data
          description: Too few learners of {{ $labels.cluster }} answer. The logs of nodes without a store grow, or one disk may hold the only copy of some data.
          runbook_url: docs/runbooks.md#paxossinglestore
      # An hour more than a daily schedule needs. The metric is 0 until the first backup.
      - alert: PaxosBackupOld
        expr: time() - (max by (cluster) (paxos_last_backup_timestamp_seconds) > 0) > 25 * 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The last backup of Paxos cluster {{ $labels.cluster }} is old
          description: "The last backup of {{ $labels.cluster }} was made {{ $value | humanizeDuration }} ago. A restore would lose all writes since then."
          runbook_url: docs/runbooks.md#paxosbackupold
      # `paxos-ctl keys renew` renews certificates in their last 30 days: a daily run failed for five days.
      - alert: PaxosRenewalMissed
        expr: min by (cluster, node, certificate) (paxos_certificate_expiry_timestamp_seconds) - time() < 25 * 86400 >= 7 * 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate of Paxos node {{ $labels.node }} was not renewed
          description: "{{ $labels.node }} of {{ $labels.cluster }} has {{ $value | humanizeDuration }} left on its {{ $labels.certificate }} certificate, which should have been renewed days ago."
          runbook_url: docs/runbooks.md#paxosrenewalmissed
      # Certificates of applications live as long as they were issued for, and are renewed in the last third.
      - alert: PaxosSidecarRenewalMissed
        expr: >-
          (paxos_sidecar_certificate_expiry_timestamp_seconds > 0) - time()
          < 0.25 * (paxos_sidecar_certificate_expiry_timestamp_seconds - paxos_sidecar_certificate_start_timestamp_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The certificate of the Paxos sidecar {{ $labels.instance }} was not renewed
          description: "The sidecar {{ $labels.instance }} has {{ $value | humanizeDuration }} left on its certificate. After that, its application does not reach the cluster."
          runbook_url: docs/runbooks.md#paxossidecarrenewalmissed
      - alert: PaxosCertificateExpiring
        expr: min by (cluster, node, certificate) (paxos_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate of Paxos node {{ $labels.node }} expires soon
          description: "{{ $labels.node }} of {{ $labels.cluster }} has {{ $value | humanizeDuration }} left on its {{ $labels.certificate }} certificate."
          runbook_url: docs/runbooks.md#paxoscertificateexpiring
      - alert: PaxosSettingsRefused
        expr: max by (cluster, node) (paxos_config_last_reload_successful) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Paxos node {{ $labels.node }} refused its new settings
          description: The settings file of {{ $labels.node }} in {{ $labels.cluster }} has a mistake, so the node still uses the settings from before.
          runbook_url: docs/runbooks.md#paxossettingsrefused
      # In a job of another name, such as the one that scraped etcd, a sidecar is known by its metrics.
      - alert: PaxosSidecarDown
        expr: up{job=~".*paxos.*sidecar.*"} == 0 or up == 0 and max_over_time(paxos_sidecar_connected[1d])
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The Paxos sidecar {{ $labels.instance }} is down
          description: "{{ $labels.instance }} does not answer Prometheus. Clients that know no other sidecar fail."
          runbook_url: docs/runbooks.md#paxossidecardown
      - alert: PaxosSidecarNotServing
        expr: paxos_sidecar_cluster_serves == 0 or paxos_sidecar_awaits_import == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The Paxos sidecar {{ $labels.instance }} does not serve
          description: "{{ $labels.instance }} runs, but reaches no node with a quorum, or waits for an import from etcd."
          runbook_url: docs/runbooks.md#paxossidecarnotserving
      - alert: PaxosSidecarReloadFailed
        expr: paxos_sidecar_keys_last_reload_successful == 0 or paxos_sidecar_etcd_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The Paxos sidecar {{ $labels.instance }} cannot use a changed file
          description: '{{ $labels.instance }} could not reload: {{ or $labels.file "credentials" }}. A renewal or a revocation may not be in force.'
          runbook_url: docs/runbooks.md#paxossidecarreloadfailed
