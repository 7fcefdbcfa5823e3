{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
{{- $nodes := dict "podSelector" (dict "matchLabels" (include "vatra.labels" . | fromYaml)) }}
{{- $balancer := dict "podSelector" (dict "matchLabels" (include "vatra.balancerLabels" . | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
spec:
  podSelector: {{ toJson $nodes.podSelector }}
  policyTypes: [Ingress]
  # Neither list of peers is ever empty, which would admit everybody.
  ingress:
    - ports: [{port: 4100, protocol: UDP}, {port: 4100, protocol: TCP}]
      from: {{ prepend $policy.meshFrom $nodes | toJson }}
    - ports: [{port: 4443, protocol: TCP}]
      from: {{ prepend $policy.apiFrom $balancer | toJson }}
{{- end }}
