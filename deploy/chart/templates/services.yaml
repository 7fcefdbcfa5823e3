{{- $pods := include "vatra.pods" . | splitList " " }}
{{- range $pod := $pods }}
{{- range $kind := list "mesh" "api" }}
{{- $values := get $.Values $kind }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}{{ if eq $kind "api" }}-api{{ end }}
  labels:
    {{- include "vatra.labels" $ | nindent 4 }}
  annotations: {{ get $values.annotations $pod | default dict | toJson }}
spec:
  type: {{ $values.type }}
  # A node that cannot store alerts still serves them to its peers and clients. HAProxy makes its own checks.
  publishNotReadyAddresses: true
  {{- if ne $values.type "ClusterIP" }}
  # Keep the source addresses, because the node limits handshakes per address.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- if eq $kind "mesh" }}
    - {name: mesh-udp, port: 4100, protocol: UDP}
    - {name: mesh-tcp, port: 4100, protocol: TCP}
    {{- else }}
    - {name: api, port: 4443, protocol: TCP}
    {{- end }}
{{- end }}
{{- end }}
