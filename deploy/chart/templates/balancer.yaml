{{- /* A Service alone cannot prefer a node, nor keep a console at the node of its session. */}}
{{- $balancer := .Values.balancer }}
{{- if $balancer.hostName }}
{{- $name := printf "%s-balancer" .Release.Name }}
{{- $config := include "vatra.haproxy" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.balancerLabels" . | nindent 4 }}
data:
  haproxy.cfg: |
    {{- $config | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.balancerLabels" . | nindent 4 }}
  annotations: {{ toJson $balancer.annotations }}
spec:
  type: {{ $balancer.type }}
  # Only the pod that issued a routing cookie knows it.
  sessionAffinity: ClientIP
  {{- if ne $balancer.type "ClusterIP" }}
  # Keep the source addresses, which the balancer logs and limits.
  externalTrafficPolicy: Local
  {{- end }}
  selector:
    {{- include "vatra.balancerLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 443, targetPort: https, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.balancerLabels" . | nindent 4 }}
spec:
  replicas: {{ $balancer.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "vatra.balancerLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "vatra.balancerLabels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict "checksum/config" (sha256sum $config)) .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      {{- include "vatra.pod" . | nindent 6 }}
      # A required rule would leave no machine for the additional pod of an upgrade.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- include "vatra.affinityTerm" (dict "root" . "labels" "vatra.balancerLabels") | nindent 16 }}
      containers:
        - name: haproxy
          image: {{ quote $balancer.image }}
          # Without -n, HAProxy sizes its tables by the limit on open files, which some runtimes set to a billion.
          args: [-W, -db, -n, "8000", -f, /etc/haproxy/haproxy.cfg]
          securityContext:
            {{- include "vatra.containerSecurity" . | nindent 12 }}
          resources: {{ toJson $balancer.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: https, containerPort: 8443, protocol: TCP}
            - {name: probes, containerPort: 8404, protocol: TCP}
          livenessProbe:
            tcpSocket: {port: probes}
            timeoutSeconds: 5
          # HAProxy counts a node as running until its first check. Once started, the pod stays ready, and responds with 503
          # while it has no node.
          startupProbe:
            httpGet: {path: /ready, port: probes}
            initialDelaySeconds: 4
            periodSeconds: 2
            failureThreshold: 1800
            timeoutSeconds: 5
          # Keep serving until the Service has stopped sending connections here.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          volumeMounts:
            - {name: config, mountPath: /etc/haproxy, readOnly: true}
      volumes:
        # HAProxy reads the key of FILE from FILE.key.
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ $name }}}
              - secret:
                  name: {{ quote .Values.secrets.tls }}
                  items: [{key: tls.crt, path: vatra.pem}, {key: tls.key, path: vatra.pem.key}, {key: ca.crt, path: vatra-ca.pem}]
              {{- with .Values.secrets.clientCa }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: ca.crt, path: client-ca.pem}]
              {{- end }}
              {{- with $balancer.clientSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: client.pem}, {key: tls.key, path: client.pem.key}]
              {{- end }}
{{- if gt (int $balancer.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "vatra.balancerLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "vatra.balancerLabels" . | nindent 6 }}
{{- end }}
{{- end }}
