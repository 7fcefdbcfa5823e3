apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
data:
  {{- include "vatra.config" . | trim | nindent 2 }}
  {{- /* This is not a part of "vatra.config", whose checksum restarts the pods. */}}
  {{- with .Values.siteFile }}
  site.toml: {{ quote . }}
  {{- end }}
