{{- if include "biplane.hasFront" . }}
{{- /* A Service selects pods by their one readiness probe, which updates need for /health/ready. */}}
{{- /* Nor does it close the connections of a pod that it drops. So HAProxy does both. */}}
{{- $name := printf "%s-front" (include "biplane.name" .) }}
{{- $front := .Values.front }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
  {{- with $front.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $front.service.type }}
  selector: {{- include "biplane.frontSelector" . | nindent 4 }}
  ports:
    {{- range $port := list "tcp" "websocket" }}
    {{- with int (get $.Values.ports $port) }}
    - { name: {{ $port }}, port: {{ . }}, targetPort: {{ $port }} }
    {{- end }}
    {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
data:
  haproxy.cfg: |
    {{- include "biplane.haproxy" . | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
spec:
  replicas: {{ int $front.replicas }}
  selector:
    matchLabels: {{- include "biplane.frontSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "biplane.frontSelector" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "biplane.haproxy" . | sha256sum }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "biplane.frontSelector" . | nindent 20 }}
      containers:
        - name: haproxy
          image: {{ $front.image | quote }}
          command: [haproxy, -W, -db, -f, /etc/biplane-front/haproxy.cfg]
          ports:
            {{- range $port := list "tcp" "websocket" }}
            {{- with int (get $.Values.ports $port) }}
            - { name: {{ $port }}, containerPort: {{ . }} }
            {{- end }}
            {{- end }}
          # Ready also while no node leads: it holds new connections through an election.
          readinessProbe:
            tcpSocket: { port: tcp }
            periodSeconds: 5
          resources: {{- toYaml $front.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: config, mountPath: /etc/biplane-front, readOnly: true }
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
{{- if and .Values.podDisruptionBudget.enabled (gt (int $front.replicas) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "biplane.frontSelector" . | nindent 6 }}
{{- end }}
{{- end }}
