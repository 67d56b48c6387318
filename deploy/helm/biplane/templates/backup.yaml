{{- if (.Values.backup).enabled }}
{{- /* `--reuse-values` keeps the defaults of an earlier chart, which lack those of `backup`. */}}
{{- $backup := merge (dict) .Values.backup (dict "schedule" "0 3 * * *" "keep" 14) }}
{{- $name := include "biplane.name" . }}
{{- $auth := .Values.auth.existingSecret | default $name }}
{{- $tls := .Values.tls.existingSecret }}
apiVersion: batch/v1
kind: CronJob
metadata:
  # The name of a CronJob has at most 52 characters.
  name: {{ $name | trunc 45 | trimSuffix "-" }}-backup
  labels: {{- include "biplane.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          # Not the labels of the nodes, which the Services and the disruption budget select.
          labels:
            app.kubernetes.io/name: biplane-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
        spec:
          restartPolicy: Never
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
          {{- with get $.Values $key }}
          {{ $key }}: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          containers:
            - name: backup
              image: {{ printf "%s:%v" .Values.image.repository .Values.image.tag | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command:
                - sh
                - -c
                # A run takes its address for that of one node, so a Service will not do.
                - |
                  {{- range $id := until (int .Values.replicas) }}
                  biplane backup --address {{ include "biplane.host" (list $ $id) }}:{{ int $.Values.ports.http }} "$@" && exit
                  {{- end }}
                - backup
              args:
                - {{ quote $backup.destination }}
                - --keep={{ int $backup.keep }}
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
                {{- range $key, $value := $backup.env }}
                - { name: {{ quote $key }}, value: {{ quote $value }} }
                {{- end }}
              {{- with $backup.existingSecret }}
              envFrom:
                - secretRef: { name: {{ quote . }} }
              {{- end }}
              {{- with $backup.resources }}
              resources: {{- toYaml . | nindent 16 }}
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
