# Alarms for Prometheus. docs/operations.md, "Prometheus and Grafana", tells how to load them: nodes are scraped as the job
# `vatra`. They need nothing but the metrics of the nodes.
#
# `critical` is worth waking somebody: alerts are not taken, kept or passed on, or soon will not be. `warning` can wait for
# the day. What a node finds wrong with itself comes by `vatra_finding`, with the doctor's own limits; a code with an alarm
# of its own is left out of VatraCritical and VatraWarning.
groups:
  - name: vatra
    rules:
      - alert: VatraNodeDown
        expr: up{job="vatra"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Run `vatra doctor --dir DIR` on its machine. If the node is well, look at the address and the token that Prometheus has."
      - alert: VatraNotWatched
        expr: absent(up{job="vatra"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus asks no node of Vatra, so no other alarm can come"
          description: "Look for the job `vatra` in the configuration of Prometheus."
      - alert: VatraRestarting
        expr: resets(process_cpu_seconds_total{job="vatra"}[30m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} starts again and again"
          description: "Read the last ERROR in its log: `journalctl -u vatra@NAME -p err`."

      - alert: VatraCritical
        expr: vatra_finding{severity="critical", code!~"store-read-only|disk-low|api-certificate.*"} > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not take, keep or pass on alerts, or soon will not: {{ $labels.code }}"
          description: "Run `vatra doctor --dir DIR` there: it says what is wrong and what to do."
      - alert: VatraWarning
        expr: vatra_finding{severity="warning", code!~"disk-low|api-certificate.*|clock|peer-clock|member-unreachable|behind"} > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} needs a person, while alerts still flow: {{ $labels.code }}"
          description: "Run `vatra doctor --dir DIR` there: it says what is wrong and what to do."
      - alert: VatraDisk
        expr: vatra_finding{code=~"store-read-only|disk-low"} > 0
        for: 1m
        annotations:
          summary: "The disk of {{ $labels.instance }} {{ if eq $labels.code \"disk-low\" }}is nearly full{{ else }}takes no writes, so nothing can be published there{{ end }}"
          description: "Make room on the disk of its store. If there is room, `vatra doctor --dir DIR` tells why the disk refuses."
      - alert: VatraCertificate
        expr: vatra_finding{code=~"api-certificate.*"} > 0
        for: 5m
        annotations:
          summary: "The API's certificate of {{ $labels.instance }} {{ if eq $labels.code \"api-certificate\" }}cannot be used{{ else }}expires soon or has expired{{ end }}"
          description: "Renew it and put it in the same file; the node takes it by itself. Without it consoles elsewhere are cut off."
      - alert: VatraClock
        expr: vatra_finding{code=~"clock|peer-clock"} > 0
        for: 15m
        annotations:
          summary: "{{ if eq $labels.code \"clock\" }}The clock of {{ $labels.instance }} is wrong{{ else }}The clocks of {{ $labels.instance }} and of another node differ{{ end }} by more than 5 minutes"
          description: "See whether NTP runs: `timedatectl`. Alerts are accepted all the same, but show wrong times."

      # The finding says that a person is needed, which nobody is during a drill; the other metric says whom it is about.
      - alert: VatraMemberUnreachable
        expr: vatra_member_reachable == 0 and on (job, instance) vatra_finding{code="member-unreachable"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear {{ $labels.member }}, neither directly nor through others"
          description: "Telephone {{ $labels.member }}: do its nodes run? Until it is back, tell it of grave alerts by telephone."
      - alert: VatraBehind
        expr: vatra_behind_seconds > 0 and on (job, instance) vatra_finding{code="behind"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lacked alerts of {{ $labels.member }} for {{ $value | humanizeDuration }}"
          description: "See in `vatra status --dir DIR` which links are up and when it will have caught up."

      # What the doctor only notes, but a person should know when it happens or goes on.
      - alert: VatraFork
        expr: increase(vatra_forks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has proof that a node wrote two different entries in one place: it was copied, or its key is stolen"
          description: "`vatra status --dir DIR` names the member: telephone it. Then compare the alerts that are marked `forked`."
      - alert: VatraRefused
        expr: increase(vatra_rejects_total{reason!="full"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses what another node sends: {{ $labels.reason }}"
          description: "Look for `refused` in its log, which names the node, and ask that node's operator. A healthy federation has none."
      - alert: VatraLinkTooSlow
        expr: increase(vatra_pushes_shed_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A link of {{ $labels.instance }} has been too slow for half an hour: alerts arrive late there, but are not lost"
          description: "See in `vatra status --dir DIR` who is behind, and what else uses that line."
      - alert: VatraSubscribersDropped
        expr: increase(vatra_api_stream_lagged_total[5m]) + increase(vatra_api_stream_refused_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps cutting off or refusing programs that follow its alerts"
          description: "Look whether the SIEM or the desk's program hangs. If there are too many of them, raise `limits.subscribers`."
      - alert: VatraSinkFails
        expr: vatra_sink_failing + vatra_sink_paused + vatra_sink_dead_letters > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The sink {{ $labels.sink }} at the site of {{ $labels.instance }} does not get all its alerts"
          description: "`vatra sink list --dir DIR` says why. They wait in the store."
