{{- $secrets := .Values.secrets }}
{{- $pods := include "vatra.pods" . | splitList " " }}

{{- /* `lookup` finds nothing without a cluster, so `helm template` skips this check. */}}
{{- range $field, $name := $secrets }}
{{- if and $name (hasKey ((lookup "v1" "Secret" $.Release.Namespace $name).data | default dict) "root.key") }}
{{- fail (printf "secrets.%s: the Secret %s contains root.key; create it again without that file, and keep the root key offline" $field $name) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "vatra.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  ordinals: {start: 1}
  # Each node has Services of its own, so no headless Service has this name.
  serviceName: {{ .Release.Name }}
  # A node that cannot start must not keep the others from starting.
  podManagementPolicy: Parallel
  # A node is ready before it has rejoined the site's group. Give it time for that before the next one is restarted.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "vatra.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "vatra.labels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: node
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        {{- include "vatra.podSecurity" . | nindent 8 }}
        fsGroup: 65532
        # The default policy would make every private file on the volume writable by the group at each start.
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{- include "vatra.affinityTerm" . | nindent 14 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- include "vatra.affinityTerm" . | nindent 16 }}
          {{- end }}
      initContainers:
        # The node updates its charter file, so that must be on the volume. An older charter changes nothing.
        - name: charter
          args: [join, accept, /etc/vatra/charter.vatra, --dir, node]
          {{- include "vatra.container" . | nindent 10 }}
      containers:
        - name: node
          args: [node, run, --dir, node, --log-format, json]
          {{- include "vatra.container" . | nindent 10 }}
          ports:
            - {name: mesh-udp, containerPort: 4100, protocol: UDP}
            - {name: mesh-tcp, containerPort: 4100, protocol: TCP}
            - {name: api, containerPort: 4443, protocol: TCP}
          # This command requests /livez on the loopback port, so an unusable TLS certificate does not restart the node.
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
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            timeoutSeconds: 5
            periodSeconds: 5
      # The default mode of a Secret's files is 0644, which the node rejects.
      volumes:
        - name: nodes
          secret:
            secretName: {{ required "secrets.nodes is not set; name a Secret with charter.vatra, and POD.toml and POD.key for each pod" $secrets.nodes | quote }}
            defaultMode: 0440
            # Kubernetes reports a missing item by name. For a missing subPath, it would mount an empty directory.
            items:
              - {key: charter.vatra, path: charter.vatra}
              {{- range $pods }}
              - {key: {{ . }}.toml, path: {{ . }}.toml}
              - {key: {{ . }}.key, path: {{ . }}.key}
              {{- end }}
        - name: sealing
          secret:
            secretName: {{ required "secrets.sealing is not set; name a Secret with the member's sealing*.key files" $secrets.sealing | quote }}
            defaultMode: 0440
        - name: tls
          secret:
            secretName: {{ required "secrets.tls is not set; name a Secret with tls.crt and tls.key" $secrets.tls | quote }}
            defaultMode: 0440
        {{- with $secrets.files }}
        - name: files
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
        {{- with .Values.backup.claimName }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
