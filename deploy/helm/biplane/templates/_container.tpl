{{/* What the node's container and that for maintenance share. It ends with the list of mounts.
Takes the root, and the values of `backup` if the container may reach the bucket. */}}
{{- define "biplane.container" -}}
{{- $bucket := last . }}
{{- with first . }}
{{- $name := include "biplane.name" . }}
{{- $isClustered := include "biplane.isClustered" . }}
{{- $auth := .Values.auth.existingSecret | default $name -}}
image: {{ printf "%s:%v" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: POD_INDEX
    valueFrom:
      fieldRef:
        fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
  # A variable, so that commands run in the pod find the file too.
  - name: IGGY_CONFIG_PATH
    value: /etc/biplane-pod/config.toml
  - name: IGGY_ROOT_USERNAME
    valueFrom:
      secretKeyRef: { name: {{ $auth | quote }}, key: root-username }
  - name: IGGY_ROOT_PASSWORD
    valueFrom:
      secretKeyRef: { name: {{ $auth | quote }}, key: root-password }
  {{- if $isClustered }}
  - name: IGGY_CLUSTER_AUTH_SHARED_SECRET
    valueFrom:
      secretKeyRef: { name: {{ $auth | quote }}, key: shared-secret }
  # Only during a rotation.
  - name: IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET
    valueFrom:
      secretKeyRef: { name: {{ $auth | quote }}, key: previous-shared-secret, optional: true }
  {{- end }}
  {{- if .Values.encryption.enabled }}
  - name: IGGY_ENCRYPTION_ENABLED
    value: "true"
  - name: IGGY_ENCRYPTION_KEY
    valueFrom:
      secretKeyRef: { name: {{ .Values.encryption.existingSecret | default $name | quote }}, key: encryption-key }
  - name: IGGY_ENCRYPTION_PREVIOUS_KEYS
    valueFrom:
      secretKeyRef: { name: {{ .Values.encryption.existingSecret | default $name | quote }}, key: previous-encryption-keys, optional: true }
  {{- with .Values.encryption.retiredKeys }}
  - name: IGGY_ENCRYPTION_RETIRED_KEYS
    value: {{ toJson . | quote }}
  {{- end }}
  {{- end }}
  {{- $variables := merge (dict) ($bucket.env | default dict) (.Values.env | default dict) }}
  {{- if .Values.insecureNetwork }}
  {{- /* A release of an earlier chart may have it in `env` too. */}}
  {{- $_ := unset $variables "IGGY_NODE_INSECURE_NETWORK" }}
  - name: IGGY_NODE_INSECURE_NETWORK
    value: "true"
  {{- end }}
  {{- range $key, $value := $variables }}
  - name: {{ $key | quote }}
    {{- /* JSON, since a large number would be printed with an exponent. */}}
    value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
  {{- end }}
{{- $sources := .Values.envFrom | default list }}
{{- with $bucket.existingSecret }}
{{- $sources = append $sources (dict "secretRef" (dict "name" .)) }}
{{- end }}
{{- with $sources }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - { name: data, mountPath: /var/lib/biplane }
  - { name: config, mountPath: /etc/biplane, readOnly: true }
  - { name: pod-config, mountPath: /etc/biplane-pod, readOnly: true }
  {{- if .Values.tls.existingSecret }}
  - { name: tls, mountPath: /etc/biplane-tls, readOnly: true }
  {{- end }}
  {{- range $bucket.volumeMounts }}
  - {{ set (deepCopy .) "name" (print "bucket-" .name) | toJson }}
  {{- end }}
{{- end }}
{{- end -}}
