{{- /* Rejects the values that the schema cannot judge. This file renders no resource. */}}
{{- $values := .Values }}
{{- $release := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- $pods := include "vatra.pods" . | splitList " " }}
{{- $balancer := $values.balancer }}

{{- $_ := required "image is not set; push the image from `make image` to your registry, and name it here" $values.image }}
{{- $_ := required "member is not set; give your member's code, such as UA" $values.member }}

{{- /* The values of three pods may stay while the site has one. */}}
{{- $possible := list (print $release "-1") (print $release "-2") (print $release "-3") }}
{{- range $field, $byPod := dict "identities" $values.identities "mesh.annotations" $values.mesh.annotations "api.annotations" $values.api.annotations }}
{{- range $name := keys $byPod }}
{{- if not (has $name $possible) }}
{{- fail (printf "%s.%s: no such pod; expected one of %s" $field $name (join ", " $possible)) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $key, $remedy := dict
  "node" "set member, site, identities and siteFile"
  "mesh.listen" "the Services use port 4100"
  "mesh.tls" "the Services have no port for it"
  "api.listen" "the probes use port 4101"
  "api.tls" "set secrets.tls and secrets.clientCa"
  "api.token" "add the token to the file in secrets.tokens"
  "api.tokens_file" "set secrets.tokens"
  "api.oidc.client_secret" "put it in secrets.files, and set client_secret_file"
  "store.engine" "a pod cannot rebuild its store" }}
{{- $value := $values.config }}
{{- range splitList "." $key }}
{{- if kindIs "map" $value }}{{ $value = get $value . }}{{ else }}{{ $value = "" }}{{ end }}
{{- end }}
{{- if $value }}
{{- fail (printf "config.%s cannot be set in the chart; %s" $key $remedy) }}
{{- end }}
{{- end }}

{{- if contains "@" (dig "mesh" "proxy" "" $values.config | toString) }}
{{- fail "config.mesh.proxy has a password, which a ConfigMap would expose; put the URL in secrets.files, and set proxy_file" }}
{{- end }}

{{- if and $balancer.hostName $values.secrets.clientCa (not $balancer.clientSecret) }}
{{- fail "balancer.clientSecret is not set; with secrets.clientCa, the balancer needs a client certificate of its own" }}
{{- end }}

{{- if $values.restore }}
{{- $_ := required "backup.claimName is not set; restore needs the claim that has the backup" $values.backup.claimName }}
{{- if not (has (include "vatra.restoredPod" .) $pods) }}
{{- fail (printf "restore: %s is not a backup of %s" $values.restore (join " or " $pods)) }}
{{- end }}
{{- end }}

{{- /* Each Secret, by the value that names it, with the files that it must have. */}}
{{- $tlsFiles := list "tls.crt" "tls.key" }}
{{- $secrets := dict
  "secrets.charter" (list $values.secrets.charter "charter.vatra")
  "secrets.tokens" (list $values.secrets.tokens "tokens.toml")
  "secrets.sealing" (list $values.secrets.sealing "sealing.*\\.key")
  "secrets.tls" (concat (list $values.secrets.tls) $tlsFiles (ternary list (list "ca.crt") (empty $balancer.hostName))) }}
{{- range $pod := $pods }}
{{- $_ := set $secrets (printf "identities.%s.secret" $pod) (list (dig $pod "secret" "" $values.identities) "node.key") }}
{{- end }}
{{- with $values.secrets.clientCa }}{{ $_ := set $secrets "secrets.clientCa" (list . "ca.crt") }}{{ end }}
{{- with $values.secrets.files }}{{ $_ := set $secrets "secrets.files" (list .) }}{{ end }}
{{- with $balancer.clientSecret }}{{ $_ := set $secrets "balancer.clientSecret" (prepend $tlsFiles .) }}{{ end }}

{{- /* `lookup` finds nothing without a cluster, so `helm template` skips what depends on one. */}}
{{- $hasCluster := lookup "v1" "Secret" $namespace "" }}
{{- range $field, $needs := $secrets }}
{{- $name := first $needs | required (printf "%s is not set; name a Secret, as values.yaml describes" $field) }}
{{- if $hasCluster }}
{{- $secret := lookup "v1" "Secret" $namespace $name }}
{{- if not $secret }}
{{- fail (printf "%s: the Secret %s does not exist; create it first" $field $name) }}
{{- end }}

{{- $files := keys ($secret.data | default dict) }}
{{- if has "root.key" $files }}
{{- fail (printf "%s: the Secret %s contains root.key; create it again without that file, and keep the root key offline" $field $name) }}
{{- end }}
{{- range $pattern := rest $needs }}
{{- if not (regexMatch (printf "(?m)^%s$" $pattern) (join "\n" $files)) }}
{{- fail (printf "%s: the Secret %s has no file %s; add it" $field $name (replace ".*\\" "*" $pattern)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- with $values.backup.claimName }}
{{- if and $hasCluster (not (lookup "v1" "PersistentVolumeClaim" $namespace .)) }}
{{- fail (printf "backup.claimName: the claim %s does not exist; create it first" .) }}
{{- end }}
{{- end }}

{{- /* The job RELEASE-check uses an empty volume, so it cannot tell whether a node could still open its files. */}}
{{- with lookup "apps/v1" "StatefulSet" $namespace $release }}
{{- $installed := .spec.template.spec.securityContext }}
{{- range $id := list "runAsUser" "fsGroup" }}
{{- if ne (int (get $installed $id)) (int (get $values.podSecurityContext $id)) }}
{{- fail (printf "podSecurityContext.%s cannot change, because the files on the volumes belong to it; keep it at %v" $id (get $installed $id)) }}
{{- end }}
{{- end }}

{{- /* Kubernetes would refuse these changes only after Helm has made the others. */}}
{{- $size := dig "annotations" "vatra/storage-size" "" .metadata }}
{{- if and $size (ne $size $values.storage.size) }}
{{- fail (printf "storage.size cannot change in a StatefulSet; keep it at %s, and enlarge each claim with kubectl" $size) }}
{{- end }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- if ne ($claim.storageClassName | default "") $values.storage.className }}
{{- fail (printf "storage.className cannot change in a StatefulSet; keep it at %q" ($claim.storageClassName | default "")) }}
{{- end }}
{{- end }}
