# Tests of rules.yaml: `promtool test rules rules-test.yaml`, or `scripts/monitoring rules`.
#
# Each test asks for all firing alerts, so that it also shows that no other alert fires.
rule_files: [rules.yaml]
evaluation_interval: 15s
tests:
  # One hour: node1 leads, dies after 10 minutes and returns; from minute 30 on, all nodes are
  # restarted one after the other, the leader last. One request in a thousand fails meanwhile.
  - name: No alert fires in a healthy cluster, after a leader's death and in a rolling restart
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="c",node="node1"}', values: '1x39 0x3 1x91 0x1 1x103'}
      - {series: 'up{job="paxos",cluster="c",node="node2"}', values: '1x119 0x1 1x119'}
      - {series: 'up{job="paxos",cluster="c",node="node3"}', values: '1x143 0x1 1x95'}
      - {series: 'up{job="paxos-sidecar",instance="shop:7023"}', values: '1x240'}
      - {series: 'paxos_has_leader{cluster="c",node="node1"}', values: '1x39 _x4 1x91 _x2 1x103'}
      - {series: 'paxos_has_leader{cluster="c",node="node2"}', values: '1x39 0 1x78 _x2 1x119'}
      - {series: 'paxos_has_leader{cluster="c",node="node3"}', values: '1x39 0 1x102 _x2 1x95'}
      - {series: 'paxos_members{cluster="c",node="node3"}', values: '3x240'}
      - {series: 'paxos_is_leader{cluster="c",node="node3"}', values: '0x40 1x102 0x96'}
      - {series: 'paxos_quorum_margin_configured{cluster="c",node="node3"}', values: '1x240'}
      - {series: 'paxos_service_slow{cluster="c",node="node3"}', values: '0x39 1x1 0x100 1 0x96'}
      - {series: 'paxos_members_up{cluster="c",node="node3"}', values: '3x39 2x3 3x75 2x1 3x13 2x1 3x5 2x1 3x94'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node3"}', values: '1x39 0x3 1x75 0x1 1x13 0x1 1x5 0x1 1x94'}
      - {series: 'paxos_peer_up{cluster="c",node="node2",peer="node1"}', values: '1x39 0x3 1x91 0x1 1x103'}
      - {series: 'paxos_peer_up{cluster="c",node="node3",peer="node2"}', values: '1x119 0x1 1x119'}
      - {series: 'paxos_leader_changes_total{cluster="c",node="node1"}', values: '1x39 _x4 1x91 _x2 1x103'}
      - {series: 'paxos_leader_changes_total{cluster="c",node="node2"}', values: '1x39 2x79 _x2 1x23 2x95'}
      - {series: 'paxos_leader_changes_total{cluster="c",node="node3"}', values: '1x39 2x102 _x2 1x95'}
      - {series: 'paxos_api_requests_total{cluster="c",node="node2",verb="put",code="ok"}', values: '0+10000x240'}
      - {series: 'paxos_api_requests_total{cluster="c",node="node2",verb="put",code="no_quorum"}', values: '0+10x240'}
      - {series: 'paxos_api_requests_total{cluster="c",node="node2",verb="get",code="not_found"}', values: '0+9000x240'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node2",le="0.005"}', values: '0+9900x240'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node2",le="0.25"}', values: '0+10000x240'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node2",le="+Inf"}', values: '0+10000x240'}
      - {series: 'paxos_applied_lag_slots{cluster="c",node="node1"}', values: '0x39 _x4 90000 40000 0x89 _x2 20000 0x102'}
      - {series: 'paxos_fenced{cluster="c",node="node1"}', values: '0x240'}
      - {series: 'paxos_store_bytes{cluster="c",node="node1"}', values: '100x240'}
      - {series: 'paxos_store_bytes_max{cluster="c",node="node1"}', values: '200x240'}
      - {series: 'paxos_log_disk_full{cluster="c",node="node1"}', values: '0x240'}
      - {series: 'paxos_loop_stalled{cluster="c",node="node1"}', values: '0x100 1 0x139'}
      - {series: 'paxos_log_unreadable_total{cluster="c",node="node1"}', values: '0x240'}
      - {series: 'paxos_stores_differing{cluster="c",node="node1"}', values: '0x240'}
      - {series: 'paxos_certificate_expiry_timestamp_seconds{cluster="c",node="node1",certificate="host"}', values: '2592000x240'}
      - {series: 'paxos_config_last_reload_successful{cluster="c",node="node1"}', values: '1x240'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}
      - expr: cluster:paxos_api_requests_failed:ratio_rate5m > bool 0
        eval_time: 1h
        exp_samples: [{labels: '{cluster="c"}', value: 1}]
      - expr: round(cluster:paxos_commit_seconds:p99_rate5m, 0.001)
        eval_time: 1h
        exp_samples: [{labels: '{cluster="c"}', value: 0.005}]

  - name: PaxosNoLeader fires when the nodes know no leader
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="c",node="node1"}', values: '1x40'}
      - {series: 'paxos_has_leader{cluster="c",node="node1"}', values: '1x4 0x36'}
      - {series: 'up{job="paxos",cluster="other",node="node1"}', values: '1x40'}
      - {series: 'paxos_has_leader{cluster="other",node="node1"}', values: '1x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosNoLeader",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  - name: PaxosNoLeader fires when no node answers
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="c",node="node1"}', values: '1x4 0x36'}
      - {series: 'up{job="paxos",cluster="c",node="node2"}', values: '1x4 0x36'}
      - {series: 'paxos_has_leader{cluster="c",node="node1"}', values: '1x4 stale'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosNoLeader",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  - name: PaxosNoLeader fires when all pods are gone, and their targets with them
    interval: 15s
    input_series:
      - {series: 'up{job="paxos",cluster="c",node="node1"}', values: '1x4 stale'}
      - {series: 'paxos_has_leader{cluster="c",node="node1"}', values: '1x4 stale'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosNoLeader",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  - name: PaxosRequestsFailing fires when the service fails, not when clients make mistakes
    interval: 15s
    input_series:
      - {series: 'paxos_api_requests_total{cluster="c",node="node1",verb="put",code="ok"}', values: '0+95x60'}
      - {series: 'paxos_api_requests_total{cluster="c",node="node1",verb="put",code="unknown_outcome"}', values: '0+5x60'}
      - {series: 'paxos_api_requests_total{cluster="other",node="node1",verb="put",code="ok"}', values: '0+50x60'}
      - {series: 'paxos_api_requests_total{cluster="other",node="node1",verb="put",code="usage"}', values: '0+50x60'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosRequestsFailing",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  # "all" needs every acceptor for a quorum, and has them.
  - name: PaxosMemberDown fires first and PaxosQuorumAtRisk later when an acceptor is lost
    interval: 15s
    input_series:
      - {series: 'paxos_has_leader{cluster="c",node="node1"}', values: '1x60'}
      - {series: 'paxos_members{cluster="c",node="node1"}', values: '3x60'}
      - {series: 'paxos_members_up{cluster="c",node="node1"}', values: '2x60'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node1"}', values: '0x60'}
      - {series: 'paxos_quorum_margin_configured{cluster="c",node="node1"}', values: '1x60'}
      - {series: 'paxos_is_leader{cluster="c",node="node1"}', values: '1x60'}
      - {series: 'paxos_peer_up{cluster="c",node="node1",peer="node2"}', values: '1x60'}
      - {series: 'paxos_peer_up{cluster="c",node="node1",peer="node3"}', values: '0x60'}
      - {series: 'paxos_peer_up{cluster="c",node="node2",peer="node3"}', values: '0x60'}
      - {series: 'paxos_has_leader{cluster="all",node="node1"}', values: '1x60'}
      - {series: 'paxos_members{cluster="all",node="node1"}', values: '3x60'}
      - {series: 'paxos_members_up{cluster="all",node="node1"}', values: '3x60'}
      - {series: 'paxos_quorum_margin{cluster="all",node="node1"}', values: '0x60'}
      - {series: 'paxos_quorum_margin_configured{cluster="all",node="node1"}', values: '0x60'}
      - {series: 'paxos_is_leader{cluster="all",node="node1"}', values: '1x60'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosMemberDown",alertstate="firing",cluster="c",peer="node3",severity="warning"}', value: 1}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosMemberDown",alertstate="firing",cluster="c",peer="node3",severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosQuorumAtRisk",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  - name: PaxosMemberFenced fires for a node that lost its promises
    interval: 15s
    input_series:
      - {series: 'paxos_fenced{cluster="c",node="node1"}', values: '0x20'}
      - {series: 'paxos_fenced{cluster="c",node="node2"}', values: '1x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosMemberFenced",alertstate="firing",cluster="c",node="node2",severity="warning"}', value: 1}

  - name: PaxosSingleStore fires when the leader reports it
    interval: 15s
    input_series:
      - {series: 'paxos_single_store{cluster="c",node="node1"}', values: '0x20'}
      - {series: 'paxos_single_store{cluster="c",node="node2"}', values: '1x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSingleStore",alertstate="firing",cluster="c",severity="warning"}', value: 1}

  - name: PaxosLeaderUnstable fires when the leader changes every minute
    interval: 15s
    input_series:
      - {series: 'paxos_leader_changes_total{cluster="c",node="node1"}', values: '1x3 2x3 3x3 4x3 5x3 6x3 7x3 8x3 9x3'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosLeaderUnstable",alertstate="firing",cluster="c",severity="warning"}', value: 1}

  - name: PaxosWritesSlow fires when one write in fifty takes half a second
    interval: 15s
    input_series:
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node1",le="0.005"}', values: '0+98x80'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node1",le="0.25"}', values: '0+98x80'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node1",le="0.5"}', values: '0+100x80'}
      - {series: 'paxos_commit_seconds_bucket{cluster="c",node="node1",le="+Inf"}', values: '0+100x80'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosWritesSlow",alertstate="firing",cluster="c",severity="warning"}', value: 1}

  - name: PaxosMemberLagging fires for a node that does not catch up
    interval: 15s
    input_series:
      - {series: 'paxos_applied_lag_slots{cluster="c",node="node1"}', values: '20x40'}
      - {series: 'paxos_applied_lag_slots{cluster="c",node="node2"}', values: '30000+100x40'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosMemberLagging",alertstate="firing",cluster="c",node="node2",severity="warning"}', value: 1}

  - name: PaxosMemberLagging fires for a few large values that are seconds late
    interval: 15s
    input_series:
      - {series: 'paxos_applied_lag_slots{cluster="c",node="node1"}', values: '20x40'}
      - {series: 'paxos_applied_lag_seconds{cluster="c",node="node1"}', values: '0.1x40'}
      - {series: 'paxos_applied_lag_slots{cluster="c",node="node2"}', values: '20x40'}
      - {series: 'paxos_applied_lag_seconds{cluster="c",node="node2"}', values: '30x40'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosMemberLagging",alertstate="firing",cluster="c",node="node2",severity="warning"}', value: 1}

  - name: PaxosLaneStalled fires only when it lasts
    interval: 15s
    input_series:
      - {series: 'paxos_lanes_stalled{cluster="c",node="node1"}', values: '1x2 0x10'}
      - {series: 'paxos_lanes_stalled{cluster="c",node="node2"}', values: '2x12'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosLaneStalled",alertstate="firing",cluster="c",node="node2",severity="warning"}', value: 1}

  - name: PaxosProcessorShort fires only when it lasts
    interval: 1m
    input_series:
      - {series: 'paxos_processor_short{cluster="c",node="node1"}', values: '1x2 0x10'}
      - {series: 'paxos_processor_short{cluster="c",node="node2"}', values: '1x12'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosProcessorShort",alertstate="firing",cluster="c",node="node2",severity="warning"}', value: 1}

  - name: PaxosQuorumAtRisk fires when the leader knows of an acceptor that is up and cannot vote
    interval: 1m
    input_series:
      - {series: 'paxos_is_leader{cluster="c",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node1"}', values: '0x12'}
      - {series: 'paxos_acceptors_missing{cluster="c",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node2"}', values: '1x12'}
      - {series: 'paxos_is_leader{cluster="all",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="all",node="node1"}', values: '0x12'}
      - {series: 'paxos_acceptors_missing{cluster="all",node="node1"}', values: '0x12'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosQuorumAtRisk",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  # In "c", two followers cannot reach each other. In "other", only a follower reports a low margin.
  - name: PaxosQuorumAtRisk follows the leader's margin even if all acceptors vote
    interval: 1m
    input_series:
      - {series: 'paxos_is_leader{cluster="c",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node1"}', values: '0x12'}
      - {series: 'paxos_quorum_margin_configured{cluster="c",node="node1"}', values: '1x12'}
      - {series: 'paxos_is_leader{cluster="c",node="node2"}', values: '0x12'}
      - {series: 'paxos_quorum_margin{cluster="c",node="node2"}', values: '1x12'}
      - {series: 'paxos_quorum_margin_configured{cluster="c",node="node2"}', values: '1x12'}
      - {series: 'paxos_is_leader{cluster="other",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="other",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin_configured{cluster="other",node="node1"}', values: '1x12'}
      - {series: 'paxos_is_leader{cluster="other",node="node2"}', values: '0x12'}
      - {series: 'paxos_quorum_margin{cluster="other",node="node2"}', values: '0x12'}
      - {series: 'paxos_quorum_margin_configured{cluster="other",node="node2"}', values: '1x12'}
      - {series: 'paxos_is_leader{cluster="single",node="node1"}', values: '1x12'}
      - {series: 'paxos_quorum_margin{cluster="single",node="node1"}', values: '0x12'}
      - {series: 'paxos_quorum_margin_configured{cluster="single",node="node1"}', values: '0x12'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosQuorumAtRisk",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  - name: PaxosServiceSlow fires for lasting slowness with gaps, but not for one slow minute
    interval: 15s
    input_series:
      - {series: 'paxos_service_slow{cluster="c",node="node1"}', values: '1x3 0 1x3 0 1x3 0 1x3'}
      - {series: 'paxos_service_slow{cluster="c",node="node2"}', values: '0x18'}
      - {series: 'paxos_service_slow{cluster="brief",node="node1"}', values: '0x10 1x3 0x3'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosServiceSlow",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  # node3 keeps no store.
  - name: PaxosHistoryShort and PaxosWatchersLagging fire only when it lasts
    interval: 1m
    input_series:
      - {series: 'paxos_history_short{cluster="c",node="a"}', values: 1x20}
      - {series: 'paxos_watchers_lagging{cluster="c",node="a"}', values: 2x20}
      - {series: 'paxos_watchers_lagging{cluster="c",node="b"}', values: 1x2 0x17}
    promql_expr_test:
      - expr: ALERTS{alertname=~"PaxosHistoryShort|PaxosWatchersLagging",alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertname=~"PaxosHistoryShort|PaxosWatchersLagging",alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosHistoryShort",alertstate="firing",cluster="c",severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosWatchersLagging",alertstate="firing",cluster="c",node="a",severity="warning"}', value: 1}

  - name: PaxosStoreNearlyFull fires above 80 % of the smallest limit
    interval: 15s
    input_series:
      - {series: 'paxos_store_bytes{cluster="c",node="node1"}', values: '700+10x60'}
      - {series: 'paxos_store_bytes{cluster="c",node="node2"}', values: '700+10x60'}
      - {series: 'paxos_store_bytes{cluster="c",node="node3"}', values: '0x60'}
      - {series: 'paxos_store_bytes_max{cluster="c",node="node1"}', values: '9000x60'}
      - {series: 'paxos_store_bytes_max{cluster="c",node="node2"}', values: '1000x60'}
      - {series: 'paxos_store_bytes_max{cluster="c",node="node3"}', values: '0x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosStoreNearlyFull",alertstate="firing",cluster="c",severity="warning"}', value: 1}

  - name: PaxosQuotaNearlyFull fires above 80 %, with or without a prefix
    interval: 15s
    input_series:
      - {series: 'paxos_quota_used_ratio{cluster="c",node="node1"}', values: '0.8x10 0.9x50'}
      - {series: 'paxos_quota_used_ratio{cluster="c",node="node2"}', values: '0x60'}
      - {series: 'paxos_quota_used_ratio{cluster="d",node="node1",prefix="a/"}', values: '0.8x10 0.9x50'}
      - {series: 'paxos_quota_used_ratio{cluster="d",node="node1",prefix="b/"}', values: '0.8x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosQuotaNearlyFull",alertstate="firing",cluster="c",severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosQuotaNearlyFull",alertstate="firing",cluster="d",prefix="a/",severity="warning"}', value: 1}

  - name: PaxosDiskFull fires when the disk has no space
    interval: 15s
    input_series:
      - {series: 'paxos_log_disk_full{cluster="c",node="node1"}', values: '0x4 1x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosDiskFull",alertstate="firing",cluster="c",node="node1",severity="critical"}', value: 1}

  - name: PaxosLoopStalled fires when a loop hangs
    interval: 15s
    input_series:
      - {series: 'paxos_loop_stalled{cluster="c",node="node1"}', values: '0x4 1x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosLoopStalled",alertstate="firing",cluster="c",node="node1",severity="warning"}', value: 1}

  - name: PaxosLogDamaged fires after one unreadable entry
    interval: 15s
    input_series:
      - {series: 'paxos_log_unreadable_total{cluster="c",node="node1"}', values: '0x4 1x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosLogDamaged",alertstate="firing",cluster="c",node="node1",severity="warning"}', value: 1}

  - name: PaxosStoresDiffer fires when one store is damaged
    interval: 15s
    input_series:
      - {series: 'paxos_stores_differing{cluster="c",node="node1"}', values: '0x4 1x20'}
      - {series: 'paxos_stores_differing{cluster="c",node="node2"}', values: '0x4 2x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosStoresDiffer",alertstate="firing",cluster="c",severity="critical"}', value: 1}

  # The clock of a test starts at 0.
  - name: PaxosRenewalMissed fires five days after the renewal was due
    interval: 15s
    input_series:
      - {series: 'paxos_certificate_expiry_timestamp_seconds{cluster="c",node="node1",certificate="host"}', values: '2150000x20'}
      - {series: 'paxos_certificate_expiry_timestamp_seconds{cluster="c",node="node1",certificate="peer"}', values: '2170000x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosRenewalMissed",alertstate="firing",certificate="host",cluster="c",node="node1",severity="warning"}', value: 1}

  - name: PaxosCertificateExpiring fires in the last week, and takes the place of the other
    interval: 15s
    input_series:
      - {series: 'paxos_certificate_expiry_timestamp_seconds{cluster="c",node="node1",certificate="host"}', values: '600000x20'}
      - {series: 'paxos_certificate_expiry_timestamp_seconds{cluster="c",node="node1",certificate="peer"}', values: '2592000x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosCertificateExpiring",alertstate="firing",certificate="host",cluster="c",node="node1",severity="warning"}', value: 1}

  # One certificate lives for 20 minutes and is due after 13, one for an hour; one sidecar has none.
  - name: PaxosSidecarRenewalMissed fires in the last quarter of a certificate's life
    interval: 15s
    input_series:
      - {series: 'paxos_sidecar_certificate_start_timestamp_seconds{instance="a"}', values: '0x80'}
      - {series: 'paxos_sidecar_certificate_expiry_timestamp_seconds{instance="a"}', values: '1200x80'}
      - {series: 'paxos_sidecar_certificate_start_timestamp_seconds{instance="b"}', values: '0x80'}
      - {series: 'paxos_sidecar_certificate_expiry_timestamp_seconds{instance="b"}', values: '3600x80'}
      - {series: 'paxos_sidecar_certificate_start_timestamp_seconds{instance="c"}', values: '0x80'}
      - {series: 'paxos_sidecar_certificate_expiry_timestamp_seconds{instance="c"}', values: '0x80'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSidecarRenewalMissed",alertstate="firing",instance="a",severity="warning"}', value: 1}

  - name: PaxosSettingsRefused fires when a settings file has a mistake
    interval: 15s
    input_series:
      - {series: 'paxos_config_last_reload_successful{cluster="c",node="node1"}', values: '1x4 0x40'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSettingsRefused",alertstate="firing",cluster="c",node="node1",severity="warning"}', value: 1}

  # Cluster c has a backup from minute 10 and the next from hour 26. In cluster d, node2 is behind
  # and reports an older backup than node1. Cluster e never had one.
  - name: PaxosBackupOld fires after 25 hours, until the next backup
    interval: 4m
    input_series:
      - {series: 'paxos_last_backup_timestamp_seconds{cluster="c",node="node1"}', values: '0x2 600x386 93600x10'}
      - {series: 'paxos_last_backup_timestamp_seconds{cluster="c",node="node2"}', values: '0x400'}
      - {series: 'paxos_last_backup_timestamp_seconds{cluster="d",node="node1"}', values: '0+240x400'}
      - {series: 'paxos_last_backup_timestamp_seconds{cluster="d",node="node2"}', values: '1x400'}
      - {series: 'paxos_last_backup_timestamp_seconds{cluster="e",node="node1"}', values: '0x400'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25h5m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25h15m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosBackupOld",alertstate="firing",cluster="c",severity="warning"}', value: 1}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 26h5m, exp_samples: []}

  - name: PaxosSidecarDown fires for sidecars in any job, and for no other target
    interval: 15s
    input_series:
      - {series: 'up{job="paxos-sidecar",instance="a"}', values: '1x4 0x60'}
      - {series: 'up{job="etcd",instance="b"}', values: '1x4 0x60'}
      - {series: 'paxos_sidecar_connected{job="etcd",instance="b"}', values: '1x4 stale'}
      - {series: 'up{job="etcd",instance="c"}', values: '1x4 0x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSidecarDown",alertstate="firing",instance="a",job="paxos-sidecar",severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosSidecarDown",alertstate="firing",instance="b",job="etcd",severity="critical"}', value: 1}

  - name: PaxosSidecarNotServing fires without a quorum or an import, and not for an election
    interval: 15s
    input_series:
      - {series: 'paxos_sidecar_cluster_serves{instance="a"}', values: '1x4 0x60'}
      - {series: 'paxos_sidecar_cluster_serves{instance="b"}', values: '1x60'}
      - {series: 'paxos_sidecar_awaits_import{instance="b"}', values: '0x4 1x60'}
      - {series: 'paxos_sidecar_cluster_serves{instance="c"}', values: '1x10 0 0 1x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSidecarNotServing",alertstate="firing",instance="a",severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosSidecarNotServing",alertstate="firing",instance="b",severity="critical"}', value: 1}

  - name: PaxosSidecarReloadFailed fires for credentials and for each file of the port
    interval: 15s
    input_series:
      - {series: 'paxos_sidecar_keys_last_reload_successful{instance="a"}', values: '1x4 0x60'}
      - {series: 'paxos_sidecar_etcd_last_reload_successful{instance="b",file="users"}', values: '1x4 0x60'}
      - {series: 'paxos_sidecar_etcd_last_reload_successful{instance="c",file="users"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="PaxosSidecarReloadFailed",alertstate="firing",instance="a",severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="PaxosSidecarReloadFailed",alertstate="firing",file="users",instance="b",severity="warning"}', value: 1}
