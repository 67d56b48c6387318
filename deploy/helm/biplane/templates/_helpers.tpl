{{/* Short enough for the labels that Kubernetes derives from the name of a StatefulSet. */}}
{{- define "biplane.name" -}}
{{- $name := ternary .Release.Name (printf "%s-biplane" .Release.Name) (contains "biplane" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "biplane.selector" -}}
app.kubernetes.io/name: biplane
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "biplane.labels" -}}
{{ include "biplane.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* The name of a pod in DNS, from a list of the root context and the pod's ordinal. */}}
{{- define "biplane.host" -}}
{{- $root := first . -}}
{{- $name := include "biplane.name" $root -}}
{{- printf "%s-%d.%s-headless.%s.svc.%s" $name (last .) $name $root.Release.Namespace $root.Values.clusterDomain -}}
{{- end -}}

{{- define "biplane.isClustered" -}}
{{- if gt (int .Values.replicas) 1 }}true{{ end -}}
{{- end -}}

{{/* The ports of the client transports that are on, for a Service. */}}
{{- define "biplane.clientPorts" -}}
{{- range $name := list "tcp" "http" "websocket" "quic" }}
{{- with int (get $.Values.ports $name) }}
- name: {{ $name }}
  port: {{ . }}
  targetPort: {{ $name }}
  protocol: {{ ternary "UDP" "TCP" (eq $name "quic") }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The configuration file, the same for all pods. */}}
{{- define "biplane.config" -}}
{{- $values := .Values -}}
{{- $files := "cert_file = \"/etc/biplane-tls/tls.crt\"\nkey_file = \"/etc/biplane-tls/tls.key\"" -}}
# Below the mount point, which may hold lost+found.
path = "/var/lib/biplane/data"
{{- range $name := list "tcp" "http" "websocket" "quic" }}
{{- $port := int (get $values.ports $name) }}

[{{ $name }}]
{{- if not $port }}
enabled = false
{{- else }}
address = "0.0.0.0:{{ $port }}"
{{- if $values.tls.existingSecret }}
{{- if eq $name "quic" }}
[quic.certificate]
{{- else }}
[{{ $name }}.tls]
enabled = true
{{- end }}
{{- if ne $name "http" }}
self_signed = false
{{- end }}
{{ $files }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "biplane.isClustered" . }}

[cluster]
enabled = true
name = {{ include "biplane.name" . | quote }}
# Two empty nodes must not take a lost volume for a first boot.
first_boot_waits_for_all_nodes = true

[cluster.auth]
enabled = true
{{- if $values.tls.replicas }}

[cluster.tls]
enabled = true
self_signed = true
{{- end }}
{{- range $id := until (int $values.replicas) }}

[[cluster.nodes]]
name = "{{ include "biplane.name" $ }}-{{ $id }}"
replica_id = {{ $id }}
ip = {{ include "biplane.host" (list $ $id) | quote }}
{{- with $values.advertisedAddresses }}
advertised_address = {{ index . $id | quote }}
{{- end }}
ports.tcp_replica = {{ int $values.ports.replica }}
{{- range $name := list "tcp" "http" "websocket" "quic" }}
{{- with int (get $values.ports $name) }}
ports.{{ $name }} = {{ . }}
{{- end }}
{{- end }}
{{- end }}
{{- else }}

[node]
advertised_address = {{ first $values.advertisedAddresses | default (include "biplane.host" (list . 0)) | quote }}
{{- end }}
{{- end -}}
