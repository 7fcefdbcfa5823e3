{{/* The names of the pods, separated by spaces. */}}
{{- define "vatra.pods" -}}
{{- range $index := until (int .Values.nodes) }}{{ if $index }} {{ end }}{{ $.Release.Name }}-{{ add1 $index }}{{ end }}
{{- end }}

{{/* The labels of the site's resources, which also select its nodes. */}}
{{- define "vatra.labels" -}}
app.kubernetes.io/name: vatra
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The settings that the Pod Security Standard `restricted` requires of a pod. The user is that of the image. */}}
{{- define "vatra.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "vatra.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{/* The settings that both containers of a node's pod share. */}}
{{- define "vatra.container" -}}
image: {{ required "image is not set; push the image from `make image` to your registry, and name it here" .Values.image | quote }}
securityContext:
  {{- include "vatra.containerSecurity" . | nindent 2 }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
env:
  - name: POD
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- range $name, $value := .Values.env }}
  - {name: {{ quote $name }}, value: {{ quote $value }}}
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/vatra/node}
  # All pods of a StatefulSet have the same volumes. Mounting single files hides the keys of the other nodes.
  - {name: nodes, subPathExpr: $(POD).toml, mountPath: /var/lib/vatra/node/node.toml, readOnly: true}
  - {name: nodes, subPathExpr: $(POD).key, mountPath: /var/lib/vatra/node/node.key, readOnly: true}
  - {name: nodes, subPath: charter.vatra, mountPath: /etc/vatra/charter.vatra, readOnly: true}
  - {name: sealing, mountPath: /var/lib/vatra/node/sealing, readOnly: true}
  - {name: tls, mountPath: /var/lib/vatra/node/tls, readOnly: true}
  {{- if .Values.secrets.files }}
  - {name: files, mountPath: /var/lib/vatra/node/secrets, readOnly: true}
  {{- end }}
  {{- if .Values.backup.claimName }}
  - {name: backups, mountPath: /var/backups/vatra}
  {{- end }}
{{- end }}

{{/* The rule that keeps the nodes of the site apart. */}}
{{- define "vatra.affinityTerm" -}}
topologyKey: {{ .Values.topologyKey | quote }}
labelSelector:
  matchLabels:
    {{- include "vatra.labels" . | nindent 4 }}
{{- end }}
