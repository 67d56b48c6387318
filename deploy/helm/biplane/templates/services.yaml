apiVersion: v1
kind: Service
metadata:
  name: {{ include "biplane.name" . }}-headless
  labels:
    {{- include "biplane.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # A pod becomes ready only once it has found its peers.
  publishNotReadyAddresses: true
  selector: {{- include "biplane.selector" . | nindent 4 }}
  ports:
    {{- include "biplane.clientPorts" . | trim | nindent 4 }}
    {{- if include "biplane.isClustered" . }}
    - name: replica
      port: {{ int .Values.ports.replica }}
      targetPort: replica
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "biplane.name" . }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  publishNotReadyAddresses: {{ .Values.service.publishNotReadyAddresses }}
  selector: {{- include "biplane.selector" . | nindent 4 }}
  ports:
    {{- include "biplane.clientPorts" . | trim | nindent 4 }}
