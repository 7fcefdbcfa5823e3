{{- /* The credentials with which Prometheus scrapes the API. */}}
{{- define "vatra.scrape" -}}
{{- $prometheus := .Values.prometheus -}}
authorization:
  credentials: {name: {{ quote $prometheus.secret }}, key: token}
tlsConfig:
  serverName: {{ required "prometheus.serverName is not set; give a host name in the API's certificate" $prometheus.serverName | quote }}
  ca:
    secret: {name: {{ quote $prometheus.secret }}, key: ca.crt}
  {{- if .Values.secrets.clientCa }}
  cert:
    secret: {name: {{ quote $prometheus.secret }}, key: tls.crt}
  keySecret: {name: {{ quote $prometheus.secret }}, key: tls.key}
  {{- end }}
{{- end }}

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
      {{- include "vatra.scrape" . | nindent 6 }}
      # The rules and the dashboard select the job `vatra`, and show `instance` as the name of the node.
      relabelings:
        - {targetLabel: job, replacement: vatra}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if .Values.balancer.hostName }}
---
# A static target is down when the balancer has no pod. A monitor would then have no target, and no rule would fire.
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata:
  name: {{ .Release.Name }}-balancer
  labels: {{ toJson $labels }}
spec:
  staticConfigs:
    - targets: ["{{ .Release.Name }}.{{ .Release.Namespace }}.svc:443"]
  scheme: HTTPS
  scrapeInterval: 15s
  {{- include "vatra.scrape" . | nindent 2 }}
  relabelings:
    - {targetLabel: job, replacement: vatra-balancer}
  # The samples are those of one node, which the PodMonitor already has. VatraBalancerDown needs the site's window.
  metricRelabelings:
    - {action: keep, sourceLabels: [__name__], regex: vatra_maintenance_until_seconds}
{{- end }}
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
