{{- $prometheus := .Values.prometheus }}
{{- $labels := merge (include "vatra.labels" . | fromYaml) $prometheus.labels }}
{{- if $prometheus.secret }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      {{- include "vatra.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: api
      scheme: https
      # The alerting rules assume this interval.
      interval: 15s
      authorization:
        credentials: {name: {{ quote $prometheus.secret }}, key: token}
      tlsConfig:
        serverName: {{ required "prometheus.serverName is not set; give a host name in the API's certificate" $prometheus.serverName | quote }}
        ca:
          secret: {name: {{ quote $prometheus.secret }}, key: ca.crt}
      # The rules and the dashboard select the job `vatra`, and show `instance` as the name of the node.
      relabelings:
        - {targetLabel: job, replacement: vatra}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- with $prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  labels: {{ toJson $labels }}
spec:
  groups:
    {{- required "prometheus.rules has no groups; pass --set-file prometheus.rules=deploy/vatra.rules.yml" (fromYaml .).groups | toYaml | nindent 4 }}
{{- end }}
