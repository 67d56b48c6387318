{{- /* Tells a later install which Secrets belong to the volumes that this one leaves. */}}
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
