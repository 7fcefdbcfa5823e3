{{/*
The settings of a container that runs `vatra` in a node's directory. Only `root` is required. In a job, `pod` names the node,
`resources` replaces the node's, and `isScratch` gives each node a subdirectory of an empty volume.
*/}}
{{- define "vatra.container" -}}
{{- $values := .root.Values -}}
{{- $hasTag := regexMatch ":[^/]+$" $values.image -}}
image: {{ ternary $values.image (printf "%s:%s" $values.image .root.Chart.AppVersion) $hasTag | quote }}
# Only user 65532 can enter the image's own working directory.
workingDir: /srv/vatra
securityContext:
  {{- include "vatra.containerSecurity" . | nindent 2 }}
resources: {{ .resources | default $values.resources | toJson }}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - name: POD
    {{- if .pod }}
    value: {{ .pod }}
    {{- else }}
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
    {{- end }}
  {{- range $name, $value := $values.env }}
  - {name: {{ quote $name }}, value: {{ quote $value }}}
  {{- end }}
volumeMounts:
  {{- if .isScratch }}
  - {name: data, subPathExpr: $(POD), mountPath: /srv/vatra/node}
  - {name: charter, subPath: charter.vatra, mountPath: /srv/vatra/node/charter.vatra, readOnly: true}
  {{- else }}
  - {name: data, mountPath: /srv/vatra/node}
  - {name: charter, mountPath: /etc/vatra, readOnly: true}
  {{- end }}
  # All pods of a StatefulSet have the same volumes. Mounting a single file hides the keys of the other nodes.
  - {name: keys, subPathExpr: $(POD).key, mountPath: /srv/vatra/node/node.key, readOnly: true}
  - {name: config, subPathExpr: $(POD).toml, mountPath: /srv/vatra/node/node.toml, readOnly: true}
  {{- if $values.backupRecipient }}
  - {name: config, subPath: backup-recipient, mountPath: /srv/vatra/node/backup-recipient, readOnly: true}
  {{- end }}
  # The kubelet updates only whole directories, from which the node loads these files without a restart.
  - {name: tokens, mountPath: /srv/vatra/node/tokens, readOnly: true}
  - {name: sealing, mountPath: /srv/vatra/node/sealing, readOnly: true}
  - {name: tls, mountPath: /srv/vatra/node/tls, readOnly: true}
  {{- if $values.siteFile }}
  - {name: config, mountPath: /srv/vatra/node/site, readOnly: true}
  {{- end }}
  {{- if $values.secrets.clientCa }}
  - {name: client-ca, mountPath: /srv/vatra/node/client-ca, readOnly: true}
  {{- end }}
  {{- if $values.secrets.files }}
  - {name: files, mountPath: /srv/vatra/node/secrets, readOnly: true}
  {{- end }}
  {{- if $values.backup.claimName }}
  - {name: backups, mountPath: /var/backups/vatra}
  {{- end }}
{{- end }}

{{/* The volumes of "vatra.container", except `data` and `config`. The node rejects the default mode of a Secret's files. */}}
{{- define "vatra.volumes" -}}
- name: keys
  projected:
    defaultMode: 0440
    sources:
      {{- range $pod := include "vatra.pods" . | splitList " " }}
      - secret:
          name: {{ dig $pod "secret" "" $.Values.identities | quote }}
          items: [{key: node.key, path: {{ $pod }}.key}]
      {{- end }}
{{- range $field, $name := .Values.secrets }}
{{- if $name }}
- name: {{ kebabcase $field }}
  secret: {secretName: {{ quote $name }}, defaultMode: 0440}
{{- end }}
{{- end }}
{{- with .Values.backup.claimName }}
- name: backups
  persistentVolumeClaim: {claimName: {{ quote . }}}
{{- end }}
{{- end }}
