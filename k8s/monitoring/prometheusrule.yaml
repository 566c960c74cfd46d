# rules.yaml for the Prometheus Operator. Made from that file; change it there.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: paxos
  labels:
    app.kubernetes.io/name: paxos
spec:
  groups:
    - name: paxos
      rules:
        # Counts only server-side failures, not client errors or failed conditions.
        - record: cluster:paxos_api_requests_failed:ratio_rate5m
          expr: >-
            sum by (cluster) (rate(paxos_api_requests_total{code=~"internal|corrupt|no_quorum|unknown_outcome|busy|no_space"}[5m]))
            / sum by (cluster) (rate(paxos_api_requests_total[5m]))
        - record: cluster:paxos_commit_seconds:p99_rate5m
          expr: histogram_quantile(0.99, sum by (cluster, le) (rate(paxos_commit_seconds_bucket[5m])))

        # If all nodes are down, paxos_has_leader is absent, so fall back to `up`. Sidecars have no `cluster` label.
        # The targets of deleted pods have no `up` either, so a cluster is also remembered for a day.
        - alert: PaxosNoLeader
          expr: >-
            (max by (cluster) (paxos_has_leader)
            or 0 * max by (cluster) (up{job=~".*paxos.*", cluster!=""})
            or 0 * max by (cluster) (max_over_time(paxos_has_leader[1d]))) == 0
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
            summary: Requests to Paxos cluster {{ $labels.cluster }} are failing
            description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.cluster }} are failing with server-side errors."
            runbook_url: docs/runbooks.md#paxosrequestsfailing
        # Only the leader hears from all nodes, so its figure is used. Some clusters have a margin of 0 by
        # design, so there must also be a fault.
        - alert: PaxosQuorumAtRisk
          expr: >-
            min by (cluster) (paxos_quorum_margin <= 0 and paxos_is_leader == 1
            and (paxos_quorum_margin < paxos_quorum_margin_configured or paxos_acceptors_missing > 0))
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
            description: No other node of {{ $labels.cluster }} can reach {{ $labels.peer }}.
            runbook_url: docs/runbooks.md#paxosmemberdown
        - alert: PaxosMemberFenced
          expr: max by (cluster, node) (paxos_fenced) == 1
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: Node {{ $labels.node }} of Paxos cluster {{ $labels.cluster }} no longer votes
            description: The log of {{ $labels.node }} lacks promises that its peers received from it, so it is fenced and does not vote.
            runbook_url: docs/runbooks.md#paxosmemberfenced
        # A rolling restart causes two or three leader changes.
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
        # All stores hold the same data, so the node with the smallest limit fills up first.
        - alert: PaxosStoreNearlyFull
          expr: max by (cluster) (paxos_store_bytes / (paxos_store_bytes_max > 0)) > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The store of Paxos cluster {{ $labels.cluster }} is nearly full
            description: "The store uses {{ $value | humanizePercentage }} of its memory limit on one of the nodes of {{ $labels.cluster }}. At 100%, writes that add data fail."
            runbook_url: docs/runbooks.md#paxosstorenearlyfull
        # The label prefix is empty unless the nodes have the setting quota_metrics_by_prefix.
        - alert: PaxosQuotaNearlyFull
          expr: max by (cluster, prefix) (paxos_quota_used_ratio) > 0.8
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A quota of Paxos cluster {{ $labels.cluster }} is nearly full
            description: "The keys under {{ or $labels.prefix `a prefix` }} use {{ $value | humanizePercentage }} of their quota. At 100%, writes that add data there fail."
            runbook_url: docs/runbooks.md#paxosquotanearlyfull
        - alert: PaxosHistoryShort
          expr: max by (cluster) (paxos_history_short) == 1
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: Paxos cluster {{ $labels.cluster }} keeps less than five minutes of history
            description: "{{ $labels.cluster }} is compacting its history early because memory is low. Watchers that disconnect for a few minutes have to read their keys again."
            runbook_url: docs/runbooks.md#paxoshistoryshort
        - alert: PaxosWatchersLagging
          expr: max by (cluster, node) (paxos_watchers_lagging) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Watchers at Paxos node {{ $labels.node }} are falling behind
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
            summary: Large messages from Paxos node {{ $labels.node }} are not being delivered
            description: "Small messages from {{ $labels.node }} of {{ $labels.cluster }} arrive but large ones do not, usually because of a wrong MTU. Affected peers: {{ $value }}."
            runbook_url: docs/runbooks.md#paxoslanestalled
        - alert: PaxosProcessorShort
          expr: max by (cluster, node) (paxos_processor_short) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Paxos node {{ $labels.node }} is starved of CPU
            description: "{{ $labels.node }} of {{ $labels.cluster }} spends more than half of its time waiting for CPU. It responds slowly and may cause elections."
            runbook_url: docs/runbooks.md#paxosprocessorshort
        - alert: PaxosLoopStalled
          expr: max by (cluster, node) (paxos_loop_stalled) > 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: Part of Paxos node {{ $labels.node }} is stalled
            description: "{{ $labels.node }} of {{ $labels.cluster }} has internal loops that are making no progress, usually because its disk is hung. Stalled loops: {{ $value }}."
            runbook_url: docs/runbooks.md#paxosloopstalled
        - alert: PaxosLogDamaged
          expr: max by (cluster, node) (increase(paxos_log_unreadable_total[1h])) > 0
          labels: {severity: warning}
          annotations:
            summary: The log of Paxos node {{ $labels.node }} is damaged
            description: "{{ $labels.node }} of {{ $labels.cluster }} could not read back entries that it stored. Its disk may be failing."
            runbook_url: docs/runbooks.md#paxoslogdamaged
        # Every node compares its store with the others. With three stores, a corrupt one differs from both others.
        - alert: PaxosStoresDiffer
          expr: max by (cluster) (paxos_stores_differing > 0 or increase(paxos_stores_discarded_total[1h]) > 0)
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The nodes of Paxos cluster {{ $labels.cluster }} hold different data
            description: The stores of two nodes of {{ $labels.cluster }} differed at the same slot. Faulty memory, a faulty disk or a bug has corrupted the data on one of them.
            runbook_url: docs/runbooks.md#paxosstoresdiffer
        - alert: PaxosSingleStore
          expr: max by (cluster) (paxos_single_store) == 1
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: Fewer than two nodes that store the data of Paxos cluster {{ $labels.cluster }} are reachable
            description: Too few learners of {{ $labels.cluster }} are responding. The logs of nodes that store no data keep growing, or one disk may hold the only copy of some data.
            runbook_url: docs/runbooks.md#paxossinglestore
        # Allows a daily backup to be an hour late. The metric is 0 until the first backup.
        - alert: PaxosBackupOld
          expr: time() - (max by (cluster) (paxos_last_backup_timestamp_seconds) > 0) > 25 * 3600
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: The last backup of Paxos cluster {{ $labels.cluster }} is old
            description: "The last backup of {{ $labels.cluster }} was made {{ $value | humanizeDuration }} ago. A restore would lose all writes since then."
            runbook_url: docs/runbooks.md#paxosbackupold
        # `paxos-ctl keys renew` renews certificates in their last 30 days, so a daily run has failed for five days.
        - alert: PaxosRenewalMissed
          expr: min by (cluster, node, certificate) (paxos_certificate_expiry_timestamp_seconds) - time() < 25 * 86400 >= 7 * 86400
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: The {{ $labels.certificate }} certificate of Paxos node {{ $labels.node }} was not renewed
            description: "{{ $labels.node }} of {{ $labels.cluster }} has {{ $value | humanizeDuration }} left on its {{ $labels.certificate }} certificate, which should have been renewed days ago."
            runbook_url: docs/runbooks.md#paxosrenewalmissed
        # Application certificates have different lifetimes, and are renewed in the last third of their lifetime.
        - alert: PaxosSidecarRenewalMissed
          expr: >-
            (paxos_sidecar_certificate_expiry_timestamp_seconds > 0) - time()
            < 0.25 * (paxos_sidecar_certificate_expiry_timestamp_seconds - paxos_sidecar_certificate_start_timestamp_seconds)
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: The certificate of the Paxos sidecar {{ $labels.instance }} was not renewed
            description: "The sidecar {{ $labels.instance }} has {{ $value | humanizeDuration }} left on its certificate. Once it expires, the application cannot reach the cluster."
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
            summary: Paxos node {{ $labels.node }} rejected its new settings
            description: The settings file of {{ $labels.node }} in {{ $labels.cluster }} is invalid, so the node is still using its previous settings.
            runbook_url: docs/runbooks.md#paxossettingsrefused
        # If the job has another name, such as a former etcd job, sidecars are identified by their metrics.
        - alert: PaxosSidecarDown
          expr: up{job=~".*paxos.*sidecar.*"} == 0 or up == 0 and max_over_time(paxos_sidecar_connected[1d])
          for: 3m
          labels: {severity: critical}
          annotations:
            summary: The Paxos sidecar {{ $labels.instance }} is down
            description: "Prometheus cannot scrape {{ $labels.instance }}. Clients that have no other sidecar to fail over to will fail."
            runbook_url: docs/runbooks.md#paxossidecardown
        - alert: PaxosSidecarNotServing
          expr: paxos_sidecar_cluster_serves == 0 or paxos_sidecar_awaits_import == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The Paxos sidecar {{ $labels.instance }} is not serving requests
            description: "{{ $labels.instance }} is running, but cannot reach a node with a quorum, or is waiting for an import from etcd."
            runbook_url: docs/runbooks.md#paxossidecarnotserving
        - alert: PaxosSidecarReloadFailed
          expr: paxos_sidecar_keys_last_reload_successful == 0 or paxos_sidecar_etcd_last_reload_successful == 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The Paxos sidecar {{ $labels.instance }} failed to reload a file
            description: '{{ $labels.instance }} could not reload: {{ or $labels.file "credentials" }}. A renewal or a revocation may not have taken effect.'
            runbook_url: docs/runbooks.md#paxossidecarreloadfailed
