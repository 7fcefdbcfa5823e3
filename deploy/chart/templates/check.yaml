{{- /* Has each node check its new image, settings and Secrets before Helm changes anything that a running pod uses. */}}
{{- $name := printf "%s-check" .Release.Name }}
{{- $pods := include "vatra.pods" . | splitList " " }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "vatra.config" . | trim | nindent 2 }}
  {{- with .Values.siteFile }}
  site.toml: {{ quote . }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # The pod does not have the site's labels, because the disruption budget would count it as a node.
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "vatra.pod" . | nindent 6 }}
      containers:
        {{- range $index, $pod := $pods }}
        {{- /* One container with a node's requests shows that a machine can satisfy them. */}}
        {{- $resources := ternary $.Values.resources (dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" $.Values.resources.limits) (eq $index 0) }}
        - name: {{ $pod }}
          args: [node, check, --dir, node]
          {{- include "vatra.container" (dict "root" $ "pod" $pod "resources" $resources "isScratch" true) | nindent 10 }}
        {{- end }}
        {{- with .Values.restore }}
        - name: backup
          args: [node, backup, --verify, --dir, node, --from, /var/backups/vatra/{{ . }}]
          {{- include "vatra.container" (dict "root" $ "pod" (include "vatra.restoredPod" $) "isScratch" true) | nindent 10 }}
        {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- include "vatra.volumes" . | nindent 8 }}
