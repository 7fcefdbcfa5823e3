{{- /* A budget for a single node would either allow everything or block every drain. */}}
{{- if gt (int .Values.nodes) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "vatra.labels" . | nindent 6 }}
{{- end }}
