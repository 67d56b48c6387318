{{- /* `--reuse-values` keeps the defaults of an earlier chart, which lack those of `backup`. */}}
{{- $backup := merge (dict) (.Values.backup | default dict) (dict "schedule" "0 3 * * *") }}
{{- /* The name of a CronJob has at most 52 characters. */}}
{{- $name := include "biplane.name" . | trunc 45 | trimSuffix "-" }}
{{- if $backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "biplane.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template: {{- include "biplane.backupPod" (list . $backup false) | nindent 8 }}
{{- end }}
{{- if $backup.every }}
{{- $pod := include "biplane.backupPod" (list . $backup true) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job can neither change nor run again, so each upgrade replaces it. Under `helm template` the
  # revision is always 1, and only the hash tells a changed feed from the old one.
  name: {{ $name | trunc 42 | trimSuffix "-" }}-feed-{{ .Release.Revision }}-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{- include "biplane.labels" . | nindent 4 }}
    app.kubernetes.io/component: feed
spec:
  # It is complete only after a final generation.
  backoffLimit: 2147483647
  template: {{- $pod | nindent 4 }}
{{- end }}
