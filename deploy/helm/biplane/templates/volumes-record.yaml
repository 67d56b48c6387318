{{- /* Tells a later install or upgrade which Secrets belong to the volumes, and whether they may share a host. */}}
{{- $name := include "biplane.name" . }}
{{- $encryption := .Values.encryption }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-volumes
  labels: {{- include "biplane.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  auth: {{ .Values.auth.existingSecret | default $name | quote }}
  encryption: {{ ternary ($encryption.existingSecret | default $name) "" $encryption.enabled | quote }}
  separateHosts: {{ include "biplane.separateHosts" . | quote }}
