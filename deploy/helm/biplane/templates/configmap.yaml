apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "biplane.name" . }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
data:
  maintenance: {{ join " " .Values.maintenance.pods | quote }}
  follow: {{ .Values.maintenance.follow | default "" | quote }}
  standby: |
    {{- .Files.Get "files/standby" | trim | nindent 4 }}
  {{- if include "biplane.isClustered" . }}
  mixed-majority: |
    {{- .Files.Get "files/mixed-majority" | trim | nindent 4 }}
  # A line for each pod: its host, how it will serve HTTP, and how it does now if that differs.
  pods: |
    {{- $endpoint := include "biplane.endpoint" . }}
    {{- range $id := until (int .Values.replicas) }}
    {{- $endpoints := list $endpoint }}
    {{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" (include "biplane.name" $) $id) }}
    {{- $endpoints = append $endpoints (include "biplane.endpointOf" .) }}
    {{- end }}
    {{ include "biplane.host" (list $ $id) }} {{ uniq $endpoints | join " " }}
    {{- end }}
  {{- end }}
  # Pods of chart 0.1 read this until they are replaced. Later ones carry their own.
  config.toml: |
    {{- include "biplane.config" . | nindent 4 }}
