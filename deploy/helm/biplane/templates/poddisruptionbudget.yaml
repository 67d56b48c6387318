{{- if and .Values.podDisruptionBudget.enabled (include "biplane.isClustered" .) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "biplane.name" . }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "biplane.selector" . | nindent 6 }}
{{- end }}
