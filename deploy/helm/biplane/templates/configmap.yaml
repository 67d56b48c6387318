apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "biplane.name" . }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
data:
  maintenance: {{ join " " .Values.maintenance.pods | quote }}
  config.toml: |
    {{- include "biplane.config" . | nindent 4 }}
