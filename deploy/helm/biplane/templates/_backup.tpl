{{/* The pod of a job that runs `biplane backup`. Takes the root, the values of `backup`, and whether
it runs with --every. */}}
{{- define "biplane.backupPod" -}}
{{- $root := first . }}
{{- $backup := index . 1 }}
{{- $isFeed := last . }}
{{- with $root }}
{{- $auth := .Values.auth.existingSecret | default (include "biplane.name" .) }}
{{- $tls := .Values.tls.existingSecret -}}
metadata:
  # Not the labels of the nodes, which the Services and the disruption budget select.
  labels:
    app.kubernetes.io/name: biplane-backup
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
spec:
  restartPolicy: {{ ternary "OnFailure" "Never" $isFeed }}
  {{- with $backup.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    seccompProfile:
      type: RuntimeDefault
  {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with get $root.Values $key }}
  {{ $key }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  containers:
    - name: backup
      image: {{ printf "%s:%v" .Values.image.repository .Values.image.tag | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      {{- if $isFeed }}
      command: [biplane, backup]
      {{- else }}
      command:
        - sh
        - -c
        # A run takes its address for that of one node, so a Service will not do.
        - |
          {{- range $id := until (int .Values.replicas) }}
          biplane backup --address {{ include "biplane.host" (list $root $id) }}:{{ int $root.Values.ports.http }} "$@" && exit
          {{- end }}
        - backup
      {{- end }}
      args:
        - {{ quote $backup.destination }}
        {{- if $isFeed }}
        {{- $addresses := list }}
        {{- range $id := until (int .Values.replicas) }}
        {{- $addresses = append $addresses (printf "%s:%d" (include "biplane.host" (list $root $id)) (int $root.Values.ports.http)) }}
        {{- end }}
        - --address={{ join "," $addresses }}
        - --every={{ $backup.every }}
        {{- else if $backup.keep }}
        - --keep={{ $backup.keep }}
        {{- end }}
        {{- if $tls }}
        - --cert-file=/etc/biplane-tls/trusted.crt
        {{- end }}
        {{- range $backup.args }}
        - {{ quote . }}
        {{- end }}
      env:
        {{- with $backup.tokenSecret }}
        - name: BIPLANE_TOKEN
          valueFrom:
            secretKeyRef: { name: {{ quote . }}, key: token }
        {{- else }}
        - name: BIPLANE_USERNAME
          valueFrom:
            secretKeyRef: { name: {{ quote $auth }}, key: root-username }
        - name: BIPLANE_PASSWORD
          valueFrom:
            secretKeyRef: { name: {{ quote $auth }}, key: root-password }
        {{- end }}
        {{- if and .Values.insecureNetwork (not (hasKey ($backup.env | default dict) "IGGY_NODE_INSECURE_NETWORK")) }}
        - { name: IGGY_NODE_INSECURE_NETWORK, value: "true" }
        {{- end }}
        {{- range $key, $value := $backup.env }}
        - { name: {{ quote $key }}, value: {{ quote $value }} }
        {{- end }}
      {{- with $backup.existingSecret }}
      envFrom:
        - secretRef: { name: {{ quote . }} }
      {{- end }}
      {{- with $backup.resources }}
      resources: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      {{- if or $tls $backup.volumeMounts }}
      volumeMounts:
        {{- if $tls }}
        - { name: tls, mountPath: /etc/biplane-tls, readOnly: true }
        {{- end }}
        {{- range $backup.volumeMounts }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  {{- if or $tls $backup.volumes }}
  volumes:
    {{- if $tls }}
    # Without the private key.
    - name: tls
      secret:
        secretName: {{ quote $tls }}
        items:
          - { key: {{ include "biplane.trustKey" . | quote }}, path: trusted.crt }
    {{- end }}
    {{- range $backup.volumes }}
    - {{ toJson . }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}
