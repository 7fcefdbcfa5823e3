{{- /*
Marks the first node's volume as that of a new site. The mark is on the volume, so it is lost with it. The StatefulSet adopts
the claim by its name, and the other nodes get the site's state from the first. After a failed installation, Helm treats
the next attempt as an upgrade.
*/}}
{{- $release := .Release.Name }}
{{- $namespace := .Release.Namespace }}

{{- $hasRun := lookup "v1" "ConfigMap" $namespace (print $release "-installed") }}
{{- range $number := list 2 3 }}
{{- $hasRun = or $hasRun (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $release $number)) }}
{{- end }}

{{- if and .Values.firstInstallation (not $hasRun) }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $release)) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $release }}-1
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "2"
    # The default policy would delete an existing claim.
    helm.sh/hook-delete-policy: hook-failed
spec:
  {{- include "vatra.claim" . | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $release }}-first-installation
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "vatra.pod" . | nindent 6 }}
      containers:
        - name: mark
          args: [join, accept, /etc/vatra/charter.vatra, --dir, node, --new-site]
          {{- include "vatra.container" (dict "root" . "pod" (print $release "-1")) | nindent 10 }}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $release }}-1}}
        - {name: config, configMap: {name: {{ $release }}-check}}
        {{- include "vatra.volumes" . | nindent 8 }}
{{- end }}
---
# Helm does not uninstall a hook. This one therefore tells a later installation that it is not the first.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $release }}-installed
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "4"
