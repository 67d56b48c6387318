{{- if (.Values.serviceMonitor).enabled }}
{{- $monitor := .Values.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "biplane.name" . }}
  labels: {{- merge (dict) (include "biplane.labels" . | fromYaml) ($monitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  # One Service only, or each pod would be scraped twice.
  selector:
    matchLabels:
      {{- include "biplane.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      {{- with $monitor.interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        # The alerts expect one job for each cluster, with "biplane" in its name.
        - { targetLabel: job, replacement: "biplane/{{ .Release.Namespace }}/{{ .Release.Name }}" }
      authorization:
        credentials: { name: {{ quote $monitor.tokenSecret }}, key: token }
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        # Prometheus connects to the address of a pod, which no certificate names.
        serverName: {{ include "biplane.host" (list $ 0) }}
        ca:
          secret: { name: {{ quote . }}, key: {{ include "biplane.trustKey" $ | quote }} }
      {{- end }}
{{- end }}
