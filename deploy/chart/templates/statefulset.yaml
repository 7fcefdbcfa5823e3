apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
  # Kubernetes normalises the size in the claim, so the next upgrade compares its value with this one.
  annotations: {vatra/storage-size: {{ .Values.storage.size }}}
spec:
  replicas: {{ .Values.nodes }}
  ordinals: {start: 1}
  # Each node has Services of its own, so no headless Service has this name.
  serviceName: {{ .Release.Name }}-nodes
  # A node that cannot start must not keep the others from starting.
  podManagementPolicy: Parallel
  # A node is ready before it has rejoined the site's group. Give it time for that before the next one is restarted.
  minReadySeconds: 10
  # All pods have the same containers, but a backup belongs to one. So only the pod that the operator deletes restores it.
  updateStrategy: {type: {{ empty .Values.restore | ternary "RollingUpdate" "OnDelete" }}}
  selector:
    matchLabels:
      {{- include "vatra.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "vatra.labels" . | fromYaml) .Values.podLabels | toJson }}
      {{- /* A mounted file does not follow its ConfigMap, so the checksum restarts the pods after a change. */}}
      {{- $annotations := dict "checksum/config" (include "vatra.config" . | sha256sum) "kubectl.kubernetes.io/default-container" "node" }}
      annotations: {{ merge $annotations .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      {{- include "vatra.pod" . | nindent 6 }}
      {{- $term := include "vatra.affinityTerm" (dict "root" . "labels" "vatra.labels") }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{- $term | nindent 14 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- $term | nindent 16 }}
          {{- end }}
      {{- $container := include "vatra.container" (dict "root" .) }}
      initContainers:
        {{- with .Values.restore }}
        - name: restore
          args: [node, restore, --dir, node, --from, /var/backups/vatra/{{ . }}]
          {{- $container | nindent 10 }}
        {{- end }}
        # The node updates its charter file, so that must be on the volume. An older charter changes nothing.
        - name: charter
          args: [join, accept, /etc/vatra/charter.vatra, --dir, node]
          {{- $container | nindent 10 }}
      containers:
        - name: node
          args: [node, run, --dir, node, --log-format, json]
          {{- $container | nindent 10 }}
          ports:
            - {name: mesh-udp, containerPort: 4100, protocol: UDP}
            - {name: mesh-tcp, containerPort: 4100, protocol: TCP}
            - {name: api, containerPort: 4443, protocol: TCP}
          # The probes use the loopback port, because the kubelet has no client certificate.
          livenessProbe:
            exec: {command: [vatra, status, --live, --dir, node]}
            timeoutSeconds: 5
          # After an upgrade, a node may rebuild its store before it responds. Allow an hour.
          startupProbe:
            exec: {command: [vatra, status, --live, --dir, node]}
            timeoutSeconds: 5
            periodSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            exec: {command: [vatra, status, --ready, --dir, node]}
            timeoutSeconds: 5
            periodSeconds: 5
      volumes:
        - {name: config, configMap: {name: {{ .Release.Name }}}}
        {{- include "vatra.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "vatra.claim" . | nindent 8 }}
