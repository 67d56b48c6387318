{{- $name := include "biplane.name" . }}
{{- $isClustered := include "biplane.isClustered" . }}
{{- $auth := .Values.auth.existingSecret | default $name }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.existingSecret) }}
{{- if not (has (len .Values.advertisedAddresses) (list 0 (int .Values.replicas))) }}
{{- fail "advertisedAddresses needs one address for each replica" }}
{{- end }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $roster := dig "metadata" "annotations" "biplane/replicas" "" $installed }}
{{- if and $roster (ne (int $roster) (int .Values.replicas)) }}
{{- fail (printf "the volumes belong to a cluster of %s: change its size by backup and restore" $roster) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
  annotations:
    biplane/replicas: {{ int .Values.replicas | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No pod becomes ready alone. Updates still go one pod at a time, and wait for readiness.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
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
        checksum/config: {{ include "biplane.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "affinity" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "biplane.selector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: biplane
          image: {{ printf "%s:%v" .Values.image.repository .Values.image.tag | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["--replica-id", "$(POD_INDEX)"]
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # A variable, so that commands run in the pod find the file too.
            - name: IGGY_CONFIG_PATH
              value: /etc/biplane/config.toml
            - name: IGGY_ROOT_USERNAME
              valueFrom:
                secretKeyRef: { name: {{ $auth | quote }}, key: root-username }
            - name: IGGY_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ $auth | quote }}, key: root-password }
            {{- if $isClustered }}
            - name: IGGY_CLUSTER_AUTH_SHARED_SECRET
              valueFrom:
                secretKeyRef: { name: {{ $auth | quote }}, key: shared-secret }
            # Only during a rotation.
            - name: IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET
              valueFrom:
                secretKeyRef: { name: {{ $auth | quote }}, key: previous-shared-secret, optional: true }
            {{- end }}
            {{- if .Values.encryption.enabled }}
            - name: IGGY_ENCRYPTION_ENABLED
              value: "true"
            - name: IGGY_ENCRYPTION_KEY
              valueFrom:
                secretKeyRef: { name: {{ .Values.encryption.existingSecret | default $name | quote }}, key: encryption-key }
            {{- end }}
            {{- range $key, $value := .Values.env }}
            - name: {{ $key | quote }}
              {{- /* JSON, since a large number would be printed with an exponent. */}}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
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
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means that the pod has all its data and a quorum, so the next one may stop.
          readinessProbe:
            httpGet: { path: /health/ready, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/biplane }
            - { name: config, mountPath: /etc/biplane, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /etc/biplane-tls, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 } # 0440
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
