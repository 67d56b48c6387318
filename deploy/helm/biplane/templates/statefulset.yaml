{{- $name := include "biplane.name" . }}
{{- $isClustered := include "biplane.isClustered" . }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.existingSecret) }}
{{- $gate := ternary 0 (int .Values.stopGateSeconds) (empty $isClustered) }}
{{- $bucket := and .Values.maintenance.bucketAccess .Values.backup | default dict }}
{{- include "biplane.check" . }}
{{- include "biplane.checkSecrets" . }}
{{- include "biplane.checkHosts" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
  annotations:
    biplane/replicas: {{ int .Values.replicas | quote }}
    biplane/volume-size: {{ .Values.persistence.size | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No pod becomes ready alone. An update then deletes a pod even while another is down: see preStop.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without it, a pod that is deleted before its turn comes back as it was, and cannot be mended.
    rollingUpdate:
      partition: 0
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "biplane.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "biplane.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Part of the pod, so that it changes only together with the pod's ports, probes and mounts.
        biplane/config: |
          {{- include "biplane.config" . | nindent 10 }}
        {{- if and $isClustered .Values.auth.sharedSecret }}
        # Each round of a rotation restarts the pods.
        biplane/shared-secrets: {{ list .Values.auth.sharedSecret (.Values.auth.previousSharedSecret | default "") | toJson | sha256sum | quote }}
        {{- end }}
        {{- with .Values.encryption.previousKeys }}
        biplane/encryption-keys: {{ list $.Values.encryption.key . | toJson | sha256sum | quote }}
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- with $bucket.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $gate (int .Values.terminationGracePeriodSeconds) }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      affinity: {{- include "biplane.affinity" . | nindent 8 }}
      initContainers:
        - name: maintenance
          {{- include "biplane.container" (list . $bucket) | nindent 10 }}
            {{- if .Values.maintenance.backupClaim }}
            - { name: backup, mountPath: /backup, readOnly: true }
            {{- end }}
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; while grep -qw "$POD_INDEX" /etc/biplane/maintenance; do sleep 1; done
              {{- if or $bucket .Values.maintenance.backupClaim }}; . /etc/biplane/standby{{ end }}
      containers:
        - name: biplane
          {{- include "biplane.container" (list . dict) | nindent 10 }}
          args: ["--replica-id", "$(POD_INDEX)"]
          {{- if $gate }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  # A hook that fails lets the pod stop, so a check that could not run is repeated.
                  - >-
                    timeout {{ $gate }} sh -c 'until biplane may-stop --replica-id "$POD_INDEX" ||
                    bash /etc/biplane/mixed-majority "$POD_INDEX" {{ include "biplane.endpoint" . }}; do sleep 2; done'
          {{- end }}
          ports:
            {{- range $port := list "tcp" "http" "websocket" "quic" "replica" }}
            {{- with int (get $.Values.ports $port) }}
            - name: {{ $port }}
              containerPort: {{ . }}
              protocol: {{ ternary "UDP" "TCP" (eq $port "quic") }}
            {{- end }}
            {{- end }}
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ max 1 (div (int .Values.startupSeconds) 2) }}
            terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A node that hangs does not wait for the gate.
            terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
          # Ready means that the pod has all its data and a quorum, so the next one may stop.
          readinessProbe:
            httpGet: { path: /health/ready, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: pod-config
          downwardAPI:
            items:
              - path: config.toml
                fieldRef:
                  fieldPath: metadata.annotations['biplane/config']
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 } # 0440
        {{- end }}
        {{- with .Values.maintenance.backupClaim }}
        - name: backup
          persistentVolumeClaim: { claimName: {{ quote . }}, readOnly: true }
        {{- end }}
        {{- /* Renamed, since the job's volumes may have the names of those above. */}}
        {{- range $bucket.volumes }}
        - {{ set (deepCopy .) "name" (print "bucket-" .name) | toJson }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
