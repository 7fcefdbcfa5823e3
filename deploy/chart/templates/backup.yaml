{{- /* A backup needs the node's volume and its loopback port, so the job runs the command in the node's container. */}}
{{- if .Values.backup.claimName }}
{{- $name := printf "%s-backup" .Release.Name }}
{{- $pods := include "vatra.pods" . | splitList " " }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get]}
  - {apiGroups: [""], resources: [pods/exec], resourceNames: {{ toJson $pods }}, verbs: [get, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- range $pod := $pods }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $pod }}-backup
  labels:
    {{- include "vatra.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $.Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs would block all later ones.
      activeDeadlineSeconds: 21600
      # The pod does not have the site's labels, because the disruption budget would count it as a node.
      template:
        spec:
          serviceAccountName: {{ $name }}
          restartPolicy: Never
          {{- include "vatra.pod" $ | nindent 10 }}
          containers:
            - name: kubectl
              image: {{ quote $.Values.backup.image }}
              args: [exec, {{ $pod }}, --, vatra, node, backup, --dir, node, --to, /var/backups/vatra, --verify,
                     --keep, {{ int $.Values.backup.keep | quote }}]
              securityContext:
                {{- include "vatra.containerSecurity" $ | nindent 16 }}
              resources:
                requests: {cpu: 10m, memory: 64Mi}
                limits: {memory: 256Mi}
{{- end }}
{{- end }}
