{{/* deploy/haproxy.cfg, adapted to the site's Services and to a pod without privileges. */}}
{{- define "vatra.haproxy" -}}
{{- $config := .Files.Get "haproxy.cfg" | required "haproxy.cfg is missing from the chart; copy the chart with `cp -rL`" }}

{{- range $number := list 1 2 3 }}
{{- $server := "" }}
{{- if le $number (int $.Values.nodes) }}
{{- $server = printf "    server %s-%d %s-%d-api.%s.svc:4443${1}\n" $.Release.Name $number $.Release.Name $number $.Release.Namespace }}
{{- end }}
{{- $config = regexReplaceAll (printf " *server kyiv-%d 192\\.0\\.2\\.1%d:4443(.*)\n" $number $number) $config $server }}
{{- end }}

{{- $bind := "bind :8443 ssl crt /etc/haproxy/vatra.pem" }}
{{- if .Values.secrets.clientCa }}
{{- $bind = print $bind " verify required ca-file /etc/haproxy/client-ca.pem" }}
{{- end }}

{{- $verify := print "verifyhost " .Values.balancer.hostName }}
{{- if .Values.balancer.clientSecret }}
{{- $verify = print $verify " crt /etc/haproxy/client.pem" }}
{{- end }}

{{- /* An emptyDir for the sockets would make `kubectl drain` refuse to evict the pod. */}}
{{- range $old, $new := dict "bind :443 ssl crt /etc/haproxy/vatra.pem" $bind "verifyhost vatra.cert.example" $verify "unix@/run/" "unix@/dev/shm/" }}
{{- if not (contains $old $config) }}
{{- fail (printf "haproxy.cfg has no %q; use the file of this version of the chart" $old) }}
{{- end }}
{{- $config = replace $old $new $config }}
{{- end }}

{{- $config }}
# The probes of the pod. A new pod that reaches no node does not replace an old one.
frontend probes
    bind :8404
    no log
    monitor-uri /ready
    monitor fail if { nbsrv(running) eq 0 }
{{- end }}
