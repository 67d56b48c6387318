{{- $data := dict }}
{{- with .Values.auth }}
{{- if not .existingSecret }}
{{- $_ := set $data "root-username" .rootUsername }}
{{- $_ := set $data "root-password" (required "set auth.rootPassword or auth.existingSecret" .rootPassword) }}
{{- if include "biplane.isClustered" $ }}
{{- $_ := set $data "shared-secret" (required "set auth.sharedSecret or auth.existingSecret" .sharedSecret) }}
{{- with .previousSharedSecret }}
{{- $_ := set $data "previous-shared-secret" . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.encryption }}
{{- if and .enabled (not .existingSecret) }}
{{- $_ := set $data "encryption-key" (required "set encryption.key or encryption.existingSecret" .key) }}
{{- with .previousKeys }}
{{- $_ := set $data "previous-encryption-keys" (toJson .) }}
{{- end }}
{{- end }}
{{- end }}
{{- if $data }}
{{- $name := include "biplane.name" . }}
{{- if has $name (list .Values.auth.existingSecret .Values.encryption.existingSecret) }}
{{- fail (printf "the chart would overwrite the Secret %s: name it in both auth.existingSecret and encryption.existingSecret, or in neither" $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "biplane.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and are of no use without it.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range $key, $value := $data }}
  {{ $key }}: {{ $value | b64enc | quote }}
  {{- end }}
{{- end }}
