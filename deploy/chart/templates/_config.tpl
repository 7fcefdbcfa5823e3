{{/* The data of a ConfigMap with POD.toml, the node.toml of each pod, and with their backup-recipient. */}}
{{- define "vatra.config" -}}
{{- $values := .Values }}
{{- $pods := include "vatra.pods" . | splitList " " }}

{{- $certificates := dict }}
{{- range $pod := $pods }}
{{- /* The output of `vatra node show` starts with comments. */}}
{{- $_ := dig $pod "certificate" "" $values.identities | trim | splitList "\n" | last | set $certificates $pod }}
{{- end }}

{{- $tls := dict "listen" "0.0.0.0:4443" "certificate_file" "tls/tls.crt" "key_file" "tls/tls.key" }}
{{- if $values.secrets.clientCa }}
{{- $_ := set $tls "client_ca_file" "client-ca/ca.crt" }}
{{- end }}

{{- range $pod := $pods }}
{{- /* A node on an empty volume must know its siblings, or it would found a group of its own. */}}
{{- $peers := $values.config.peer | default list }}
{{- range $sibling := without $pods $pod }}
{{- $address := printf "%s.%s.svc:4100" $sibling $.Release.Namespace }}
{{- $peers = append $peers (dict "certificate" (get $certificates $sibling) "address" $address) }}
{{- end }}

{{- $node := dict "name" $pod "member" $values.member "site" $values.site "certificate" (get $certificates $pod) }}
{{- if $values.siteFile }}
{{- $_ := set $node "site_file" "site/site.toml" }}
{{- end }}

{{- $own := dict
  "node" $node
  "mesh" (dict "listen" "0.0.0.0:4100")
  "api" (dict "listen" "127.0.0.1:4101" "tokens_file" "tokens/tokens.toml" "tls" $tls)
  "peer" $peers }}
{{ $pod }}.toml: |
  {{- include "vatra.toml" (dict "prefix" "" "table" (mergeOverwrite (deepCopy $values.config) $own)) | trim | nindent 2 }}
{{- end }}
{{- with $values.backupRecipient }}
backup-recipient: {{ quote . }}
{{- end }}
{{- end }}

{{/* Renders `table` as TOML. Helm's toToml would write the integers of a values file as floats, which the node rejects. */}}
{{- define "vatra.toml" -}}
{{- $tables := dict }}
{{- range $key, $value := .table }}
{{- $name := regexMatch "^[a-z0-9_]+$" $key | ternary $key (toJson $key) }}
{{- if or (kindIs "map" $value) (and (kindIs "slice" $value) (kindIs "map" (first $value))) }}
{{- $_ := set $tables (print $.prefix $name) $value }}
{{- else if not (kindIs "invalid" $value) }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{- range $name, $value := $tables }}
{{- $isArray := kindIs "slice" $value }}
{{- range $table := ternary $value (list $value) $isArray }}

{{ printf (ternary "[[%s]]" "[%s]" $isArray) $name }}
{{- include "vatra.toml" (dict "prefix" (print $name ".") "table" $table) }}
{{- end }}
{{- end }}
{{- end }}
