# Prometheus alerting rules for Vatra. See docs/operations/monitoring.md for how to load them. The rules use only the nodes'
# own metrics, and expect the nodes to be scraped as the job `vatra`, and the address of a load balancer as `vatra-balancer`.
#
# `critical` should page the on-call operator: the node is not accepting, storing or replicating alerts, or soon will not be.
# `warning` can wait until working hours. A node exports the results of its health checks as `vatra_finding`, with the same
# thresholds as `vatra doctor`. Codes that have a dedicated rule are excluded from VatraCritical and VatraWarning.
#
# A fault that keeps urgent alerts from the site fires a rule within 90 seconds, if nodes are scraped at least every 15 seconds.
groups:
  - name: vatra
    interval: 10s
    rules:
      # A node that is down reports nothing, so its last sample says whether `vatra node maintenance` has announced that.
      - alert: VatraNodeDown
        expr: >-
          up{job="vatra"} == 0
          unless on (job, instance) last_over_time(vatra_maintenance_until_seconds[8h]) > time()
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "Run `vatra doctor --dir DIR` on its host. If the node is healthy, check the address and token in the Prometheus configuration."
      - alert: VatraBalancerDown
        expr: >-
          up{job="vatra-balancer"} == 0
          unless on (job, instance) last_over_time(vatra_maintenance_until_seconds{scope="site"}[8h]) > time()
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The site's address {{ $labels.instance }} is not responding, so its clients and consoles receive no alerts"
          description: "Run `systemctl status haproxy` on its host. If HAProxy is running, check its log, its certificate and the token in the Prometheus configuration."
      - alert: VatraNotWatched
        expr: absent(up{job="vatra"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus is not scraping any Vatra node, so no other Vatra rule can fire"
          description: "Check that the Prometheus configuration has a job named `vatra`."
      - alert: VatraRestarting
        expr: resets(process_cpu_seconds_total{job="vatra"}[30m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is restarting repeatedly"
          description: "Check the last ERROR in its log: `journalctl -u vatra@NAME -p err`."

      - alert: VatraCritical
        expr: vatra_finding{severity="critical", code!~"clock|store-read-only|store-stalled|disk-low|api-certificate.*|isolated|pager-stopped|declared-missing|delivery-late|feed-stopped|alarms-refused"} > 0
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} is not accepting, storing or replicating alerts, or soon will not be: {{ $labels.code }}"
          description: "Run `vatra doctor --dir DIR` on its host for the cause and the remedy."
      - alert: VatraWarning
        expr: vatra_finding{severity="warning", code!~"disk-low|api-certificate.*|clock|peer-clock|member-unreachable|behind|diverged|sink-.*|dead-letters|paused|delivery-late|feed-stopped|alarms-refused"} > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} needs operator attention, but is still processing alerts: {{ $labels.code }}"
          description: "Run `vatra doctor --dir DIR` on its host for the cause and the remedy."
      - alert: VatraDisk
        expr: vatra_finding{code=~"store-read-only|store-stalled|disk-low"} > 0
        for: 30s
        annotations:
          summary: "The disk of {{ $labels.instance }} {{ if eq $labels.code \"disk-low\" }}is nearly full{{ else }}is rejecting or delaying writes, so the node stores no alerts{{ end }}"
          description: "Free space on the disk that contains the store. If there is free space, run `vatra doctor --dir DIR` to see why writes fail."
      # By the time this fires, the site's other nodes have tried too.
      - alert: VatraDeliveryStopped
        expr: vatra_finding{code=~"pager-stopped|sink-.*"} > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A {{ if eq $labels.code \"pager-stopped\" }}pager{{ else }}sink{{ end }} at the site of {{ $labels.instance }} is receiving no alerts"
          description: "Run `vatra sink list --dir DIR` for the cause. Undelivered alerts remain in the store."
      - alert: VatraPagerMissing
        expr: vatra_finding{code="declared-missing", severity="critical"} > 0
        for: 30s
        annotations:
          summary: "The site of {{ $labels.instance }} lacks a pager that its site file declares"
          description: "Run `vatra site apply` with the site file. Until then, follow urgent alerts in the console."
      # The finding appears after 45 seconds, which leaves no time for a `for`.
      - alert: VatraDeliveryLate
        expr: vatra_finding{code="delivery-late"} > 0
        annotations:
          summary: "An urgent alert has been waiting for a sink, pager or subscription of {{ $labels.instance }} for more than 45 seconds"
          description: "Run `vatra doctor --dir DIR` on its host to see which one. Until it has caught up, follow urgent alerts in the console."
      - alert: VatraDeliveryIncomplete
        expr: vatra_finding{code=~"dead-letters|paused"} > 0
        for: 30s
        annotations:
          summary: "A sink or subscription at the site of {{ $labels.instance }} {{ if eq $labels.code \"paused\" }}is paused{{ else }}has rejected some alerts{{ end }}"
          description: "Run `vatra subscription list --dir DIR` for the cause. Undelivered alerts remain in the store."
      - alert: VatraFeedStopped
        expr: vatra_finding{code=~"feed-stopped|alarms-refused"} > 0
        for: 30s
        annotations:
          summary: "The site of {{ $labels.instance }} is not importing {{ if eq $labels.code \"alarms-refused\" }}some alarms from Alertmanager{{ else }}a feed of public warnings{{ end }}"
          description: "Run `vatra doctor --dir DIR` for the cause and the remedy."
      - alert: VatraCertificate
        expr: vatra_finding{code=~"api-certificate.*"} > 0
        for: 5m
        annotations:
          summary: "The API certificate of {{ $labels.instance }} {{ if eq $labels.code \"api-certificate\" }}cannot be used{{ else }}expires soon or has expired{{ end }}"
          description: "Renew the certificate and replace the file; the node reloads it automatically. Remote consoles cannot connect without it."
      # The finding appears 45 seconds after the clock became suspect.
      - alert: VatraWrongClock
        expr: vatra_finding{code="clock", severity="critical"} > 0
        annotations:
          summary: "The clock of {{ $labels.instance }} has jumped, or disagrees with most other members"
          description: "Run `vatra doctor --dir DIR` on its host for the difference, and check that NTP is running: `timedatectl`."
      - alert: VatraClock
        expr: vatra_finding{code=~"clock|peer-clock", severity="warning"} > 0
        for: 15m
        annotations:
          summary: "The clocks of {{ $labels.instance }} and of {{ if eq $labels.code \"clock\" }}a sibling{{ else }}another node{{ end }} differ by more than 5 minutes"
          description: "Check that NTP is running: `timedatectl`. Alerts are still accepted, but their timestamps are wrong."

      # The finding appears 30 seconds after the last member was lost, unless a drill on this node is the cause.
      - alert: VatraIsolated
        expr: vatra_finding{code="isolated"} > 0
        annotations:
          summary: "{{ $labels.instance }} cannot reach any other member: its alerts stay local, and it receives none"
          description: "Pass on urgent alerts by telephone. Run `vatra doctor --dir DIR` on its host to see why each connection fails."
      # The finding signals that action is needed, and is absent during a drill. The other metric identifies the member.
      - alert: VatraMemberUnreachable
        expr: vatra_member_reachable == 0 and on (job, instance) vatra_finding{code="member-unreachable"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.member }}, either directly or through relays"
          description: "Call {{ $labels.member }} and ask whether its nodes are running. Until it is reachable, report severe alerts to it by telephone."
      - alert: VatraBehind
        expr: vatra_behind_seconds > 0 and on (job, instance) vatra_finding{code="behind"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been missing alerts from {{ $labels.member }} for {{ $value | humanizeDuration }}"
          description: "Run `vatra status --dir DIR` to see which links are up and when catch-up is expected to finish."

      # Conditions that `vatra doctor` reports only as notes, but that an operator should know about when they occur or persist.
      - alert: VatraFork
        expr: increase(vatra_forks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has proof that a node signed two different entries with the same sequence number: the node was cloned, or its key was stolen"
          description: "Run `vatra status --dir DIR` to identify the member, and call it. Then compare the alerts marked `forked`."
      - alert: VatraDiverged
        expr: vatra_finding{code="diverged"} > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} and another node show different records although they have the same entries"
          description: "Run `vatra doctor --dir DIR` to identify the other node, and compare `vatra digest` with a third one."
      - alert: VatraRefused
        expr: increase(vatra_rejects_total{reason!="full"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting data from another node: {{ $labels.reason }}"
          description: "Search its log for `rejected` to identify the sending node, and contact that node's operator. A healthy federation has no rejections."
      - alert: VatraLinkTooSlow
        expr: increase(vatra_pushes_shed_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A link of {{ $labels.instance }} has been too slow for 30 minutes: alerts on that link are delayed, but not lost"
          description: "Run `vatra status --dir DIR` to see which member is behind, and check what other traffic uses that network path."
      - alert: VatraSubscribersDropped
        expr: increase(vatra_api_stream_lagged_total[5m]) + increase(vatra_api_stream_refused_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps disconnecting or rejecting stream subscribers"
          description: "Check whether the SIEM or the duty desk's client has stalled. If there are too many subscribers, raise `limits.subscribers`."
      # The metric is 0 on a node that has never been backed up. A new node has two days for its first backup.
      - alert: VatraBackupOld
        expr: >-
          time() - vatra_backup_timestamp_seconds > 2 * 86400
          and (vatra_backup_timestamp_seconds > 0 or last_over_time(vatra_backup_timestamp_seconds[1d] offset 2d))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no backup from the last two days"
          description: "Run `systemctl status vatra-backup@NAME.timer vatra-backup@NAME.service` on its host to see why it makes no backups."
