# Run with `promtool test rules vatra.rules.test.yml`. Each query selects all alerts firing at that time, so it also verifies
# that no other rule fires.
rule_files: [vatra.rules.yml]
evaluation_interval: 1m

tests:
  - name: transient and expected conditions fire no alerts
    interval: 1m
    input_series:
      # The node misses one scrape while an upgrade restarts it.
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x9 0 1x50'}
      - {series: 'process_cpu_seconds_total{job="vatra", instance="kyiv-1"}', values: '100+1x9 _ 1+1x50'}
      # The balancer misses one scrape during a failover.
      - {series: 'up{job="vatra-balancer", instance="vatra.cert.example"}', values: '1x9 0 1x50'}
      # A link is down for ten minutes.
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="link-down", severity="warning"}', values: '_x9 1x10 stale'}
      # LT is unreachable, a sink fails, and there are two critical findings. All of them clear by the next scrape.
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="member-unreachable", severity="warning"}', values: '_x29 1 stale'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="sink-failing", severity="warning"}', values: '_x29 1 stale'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="store-read-only", severity="critical"}', values: '_x29 1 stale'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="twin", severity="critical"}', values: '_x29 1 stale'}
      # A drill partitions LT for the rest of the hour, which produces no finding.
      - {series: 'vatra_member_reachable{job="vatra", instance="kyiv-1", member="LT"}', values: '0x60'}
      # A burst fills a queue, one subscriber is slow, and a limit is reached during catch-up.
      - {series: 'vatra_pushes_shed_total{job="vatra", instance="kyiv-1"}', values: '0x20 500x40'}
      - {series: 'vatra_api_stream_lagged_total{job="vatra", instance="kyiv-1"}', values: '0x20 1x40'}
      - {series: 'vatra_api_stream_refused_total{job="vatra", instance="kyiv-1"}', values: '0x60'}
      - {series: 'vatra_rejects_total{job="vatra", instance="kyiv-1", reason="full"}', values: '0+5x60'}
      - {series: 'vatra_rejects_total{job="vatra", instance="kyiv-1", reason="malformed"}', values: '7x60'}
      - {series: 'vatra_forks_total{job="vatra", instance="kyiv-1"}', values: '2x60'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}
      # Guard against a vacuous test: nine rules were pending.
      - {expr: 'count(count by (alertname) (count_over_time(ALERTS[1h])))', eval_time: 1h, exp_samples: [{labels: '{}', value: 9}]}

  - name: a down node and a restarting node fire critical alerts
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x4 0x20'}
      - {series: 'up{job="vatra", instance="lviv-1"}', values: '1x24'}
      - {series: 'process_cpu_seconds_total{job="vatra", instance="lviv-1"}', values: '90 91 2 1 3 2 3x18'}
    promql_expr_test:
      - expr: &firing count by (alertname, severity, instance, member, code, reason) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="VatraNodeDown", severity="critical", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraRestarting", severity="critical", instance="lviv-1"}', value: 1}

  - name: a dead balancer fires a critical alert although the nodes are up
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x20'}
      - {series: 'up{job="vatra-balancer", instance="vatra.cert.example"}', values: '1x4 0x15'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="VatraBalancerDown", severity="critical", instance="vatra.cert.example"}', value: 1}]

  - name: a node in maintenance fires VatraNodeDown only after its window
    interval: 1m
    input_series:
      # The window ends after 20 minutes, and the node stays down.
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x4 0x25'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra", instance="kyiv-1", scope="node"}', values: '0x2 1200x1 stale'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra", instance="kyiv-1", scope="site"}', values: '0x4 stale'}
      # The operator has ended the window early, and the node fails later.
      - {series: 'up{job="vatra", instance="kyiv-2"}', values: '1x9 0x20'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra", instance="kyiv-2", scope="node"}', values: '1200x4 0x4 stale'}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 19m
        exp_samples: [{labels: '{alertname="VatraNodeDown", severity="critical", instance="kyiv-2"}', value: 1}]
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="VatraNodeDown", severity="critical", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraNodeDown", severity="critical", instance="kyiv-2"}', value: 1}

  - name: only a window of the whole site silences its balancer
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x4 0x25'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra", instance="kyiv-1", scope="site"}', values: '1200x4 stale'}
      - {series: 'up{job="vatra-balancer", instance="kyiv"}', values: '1x4 0x25'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra-balancer", instance="kyiv", scope="site"}', values: '1200x4 stale'}
      - {series: 'up{job="vatra-balancer", instance="lviv"}', values: '1x4 0x25'}
      - {series: 'vatra_maintenance_until_seconds{job="vatra-balancer", instance="lviv", scope="node"}', values: '1200x4 stale'}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples: [{labels: '{alertname="VatraBalancerDown", severity="critical", instance="lviv"}', value: 1}]
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="VatraNodeDown", severity="critical", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraBalancerDown", severity="critical", instance="kyiv"}', value: 1}
          - {labels: '{alertname="VatraBalancerDown", severity="critical", instance="lviv"}', value: 1}

  - name: a missing scrape job fires VatraNotWatched
    interval: 1m
    input_series:
      - {series: 'up{job="other", instance="kyiv-1"}', values: '0x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="VatraNotWatched", severity="critical"}', value: 1}]

  - name: each finding fires one alert with the finding's severity
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="twin", severity="critical"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="store-read-only", severity="critical"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="disk-low", severity="warning"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="api-certificate", severity="critical"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="api-certificate-expires", severity="warning"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="clock", severity="warning"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="peer-clock", severity="warning"}', values: '2x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="link-down", severity="warning"}', values: '3x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="VatraCritical", severity="critical", instance="kyiv-1", code="twin"}', value: 1}
          - {labels: '{alertname="VatraDisk", severity="critical", instance="kyiv-1", code="store-read-only"}', value: 1}
          - {labels: '{alertname="VatraDisk", severity="warning", instance="kyiv-1", code="disk-low"}', value: 1}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="VatraCritical", severity="critical", instance="kyiv-1", code="twin"}', value: 1}
          - {labels: '{alertname="VatraDisk", severity="critical", instance="kyiv-1", code="store-read-only"}', value: 1}
          - {labels: '{alertname="VatraDisk", severity="warning", instance="kyiv-1", code="disk-low"}', value: 1}
          - {labels: '{alertname="VatraCertificate", severity="critical", instance="kyiv-1", code="api-certificate"}', value: 1}
          - {labels: '{alertname="VatraCertificate", severity="warning", instance="kyiv-1", code="api-certificate-expires"}', value: 1}
          - {labels: '{alertname="VatraClock", severity="warning", instance="kyiv-1", code="clock"}', value: 1}
          - {labels: '{alertname="VatraClock", severity="warning", instance="kyiv-1", code="peer-clock"}', value: 1}
          - {labels: '{alertname="VatraWarning", severity="warning", instance="kyiv-1", code="link-down"}', value: 1}

  - name: alerts for unreachable and lagging members identify the member
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="member-unreachable", severity="warning"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", code="behind", severity="warning"}', values: '1x30'}
      - {series: 'vatra_member_reachable{job="vatra", instance="kyiv-1", member="LT"}', values: '0x30'}
      - {series: 'vatra_member_reachable{job="vatra", instance="kyiv-1", member="PL"}', values: '1x30'}
      - {series: 'vatra_behind_seconds{job="vatra", instance="kyiv-1", member="PL"}', values: '60+60x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="VatraMemberUnreachable", severity="warning", instance="kyiv-1", member="LT"}', value: 1}
          - {labels: '{alertname="VatraBehind", severity="warning", instance="kyiv-1", member="PL"}', value: 1}
    alert_rule_test:
      - alertname: VatraBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: vatra, instance: kyiv-1, member: PL, severity: warning}
            exp_annotations:
              summary: "kyiv-1 has been missing alerts from PL for 21m 0s"
              description: "Run `vatra status --dir DIR` to see which links are up and when catch-up is expected to finish."

  - name: a node that reaches no other member fires a critical alert at once
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="pl-1"}', values: '1x25'}
      - {series: 'vatra_member_reachable{job="vatra", instance="pl-1", member="LT"}', values: '0x25'}
      - {series: 'vatra_member_reachable{job="vatra", instance="pl-1", member="UA"}', values: '0x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="member-unreachable", severity="warning"}', values: '2x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="isolated", severity="critical"}', values: '1x25'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: [{labels: '{alertname="VatraIsolated", severity="critical", instance="pl-1", code="isolated"}', value: 1}]

  - name: a wrong clock fires only its own rule, at once and until the clock is corrected
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="pl-1"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="clock", severity="critical"}', values: '1x20 stale'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: &clock [{labels: '{alertname="VatraWrongClock", severity="critical", instance="pl-1", code="clock"}', value: 1}]
      - {expr: *firing, eval_time: 20m, exp_samples: *clock}
      - {expr: *firing, eval_time: 22m, exp_samples: []}

  - name: a stopped pager or sink is critical, and other gaps in delivery are warnings
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="pl-1"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="pager-stopped", severity="critical"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="declared-missing", severity="critical"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="sink-failing", severity="warning"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="dead-letters", severity="warning"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="feed-stopped", severity="warning"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="alarms-refused", severity="critical"}', values: '1x25'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: &delivery
          - {labels: '{alertname="VatraDeliveryStopped", severity="critical", instance="pl-1", code="pager-stopped"}', value: 1}
          - {labels: '{alertname="VatraPagerMissing", severity="critical", instance="pl-1", code="declared-missing"}', value: 1}
          - {labels: '{alertname="VatraDeliveryStopped", severity="critical", instance="pl-1", code="sink-failing"}', value: 1}
          - {labels: '{alertname="VatraDeliveryIncomplete", severity="warning", instance="pl-1", code="dead-letters"}', value: 1}
          - {labels: '{alertname="VatraFeedStopped", severity="warning", instance="pl-1", code="feed-stopped"}', value: 1}
          - {labels: '{alertname="VatraFeedStopped", severity="critical", instance="pl-1", code="alarms-refused"}', value: 1}
      - {expr: *firing, eval_time: 20m, exp_samples: *delivery}

  - name: a late event fires only its own rule, at once and with the severity of the finding
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="pl-1"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="delivery-late", severity="critical"}', values: '1x25'}
      - {series: 'vatra_finding{job="vatra", instance="pl-1", code="delivery-late", severity="warning"}', values: '1x25'}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: &late
          - {labels: '{alertname="VatraDeliveryLate", severity="critical", instance="pl-1", code="delivery-late"}', value: 1}
          - {labels: '{alertname="VatraDeliveryLate", severity="warning", instance="pl-1", code="delivery-late"}', value: 1}
      - {expr: *firing, eval_time: 20m, exp_samples: *late}

  - name: a divergence fires only its own rule
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x30'}
      - {series: 'vatra_finding{job="vatra", instance="kyiv-1", severity="warning", code="diverged"}', values: '1x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="VatraDiverged", severity="warning", instance="kyiv-1", code="diverged"}', value: 1}]

  - name: forks and rejections fire immediately, and overload fires only when sustained
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x120'}
      - {series: 'vatra_forks_total{job="vatra", instance="kyiv-1"}', values: '0x9 1x110'}
      - {series: 'vatra_rejects_total{job="vatra", instance="kyiv-1", reason="bad_entry"}', values: '0x9 1x110'}
      - {series: 'vatra_pushes_shed_total{job="vatra", instance="kyiv-1"}', values: '0+9x60 540x60'}
      - {series: 'vatra_api_stream_lagged_total{job="vatra", instance="kyiv-1"}', values: '0+1x60 60x60'}
      - {series: 'vatra_api_stream_refused_total{job="vatra", instance="kyiv-1"}', values: '0x120'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="VatraFork", severity="warning", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraRefused", severity="warning", instance="kyiv-1", reason="bad_entry"}', value: 1}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="VatraFork", severity="warning", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraRefused", severity="warning", instance="kyiv-1", reason="bad_entry"}', value: 1}
          - {labels: '{alertname="VatraLinkTooSlow", severity="warning", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraSubscribersDropped", severity="warning", instance="kyiv-1"}', value: 1}
      - {expr: *firing, eval_time: 100m, exp_samples: []}

  - name: backups that have stopped or never started fire VatraBackupOld after two days
    interval: 1m
    input_series:
      - {series: 'up{job="vatra", instance="kyiv-1"}', values: '1x3000'}
      - {series: 'vatra_backup_timestamp_seconds{job="vatra", instance="kyiv-1"}', values: '60x3000'}
      - {series: 'vatra_backup_timestamp_seconds{job="vatra", instance="lviv-1"}', values: '60x1440 86460x1559'}
      - {series: 'vatra_backup_timestamp_seconds{job="vatra", instance="odesa-1"}', values: '0x3000'}
      # This node is added on the second day.
      - {series: 'vatra_backup_timestamp_seconds{job="vatra", instance="dnipro-1"}', values: '_x1440 0x1560'}
    promql_expr_test:
      - {expr: *firing, eval_time: 47h, exp_samples: []}
      - expr: *firing
        eval_time: 49h
        exp_samples:
          - {labels: '{alertname="VatraBackupOld", severity="warning", instance="kyiv-1"}', value: 1}
          - {labels: '{alertname="VatraBackupOld", severity="warning", instance="odesa-1"}', value: 1}
