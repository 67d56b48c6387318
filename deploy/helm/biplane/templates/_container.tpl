{{/* What the node's container and that for maintenance share. It ends with the list of mounts. */}}
{{- define "biplane.container" -}}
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
  {{- end }}
  {{- range $key, $value := .Values.env }}
  - name: {{ $key | quote }}
    {{- /* JSON, since a large number would be printed with an exponent. */}}
    value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
  {{- end }}
{{- with .Values.envFrom }}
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
{{- end -}}
