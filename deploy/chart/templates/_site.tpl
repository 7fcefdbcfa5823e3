{{/* The names of the pods, separated by spaces. */}}
{{- define "vatra.pods" -}}
{{- range $index := until (int .Values.nodes) }}{{ if $index }} {{ end }}{{ $.Release.Name }}-{{ add1 $index }}{{ end }}
{{- end }}

{{/* The pod whose backup `restore` names. */}}
{{- define "vatra.restoredPod" -}}
{{ regexReplaceAll "-[0-9]+\\.age$" .Values.restore "" }}
{{- end }}

{{/* The labels of the site's resources, which also select its nodes. */}}
{{- define "vatra.labels" -}}
app.kubernetes.io/name: vatra
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of the balancer's resources, which also select its pods. */}}
{{- define "vatra.balancerLabels" -}}
app.kubernetes.io/name: vatra-balancer
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The settings of every pod. They meet the Pod Security Standard `restricted`. */}}
{{- define "vatra.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
  # The default policy would make every private file on a volume writable by the group at each start.
  fsGroupChangePolicy: OnRootMismatch
  {{- range $name, $value := .Values.podSecurityContext }}
  {{ $name }}: {{ toJson $value }}
  {{- end }}
{{- end }}

{{- define "vatra.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{/* The rule that keeps the pods with `labels` apart. */}}
{{- define "vatra.affinityTerm" -}}
topologyKey: {{ .root.Values.topologyKey | quote }}
labelSelector:
  matchLabels:
    {{- include .labels .root | nindent 4 }}
{{- end }}

{{/* The specification of a node's claim. */}}
{{- define "vatra.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.storage.size }}}
{{- end }}
