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

{{/* `--reuse-values` keeps the defaults of an earlier chart, which lack listenAddress. */}}
{{- define "biplane.wildcard" -}}
{{- ternary "0.0.0.0" "[::]" (eq (toString .Values.listenAddress) "0.0.0.0") -}}
{{- end -}}

{{/* The key of tls.existingSecret by which clients trust the pods. */}}
{{- define "biplane.trustKey" -}}
{{- .Values.tls.caKey | default "tls.crt" -}}
{{- end -}}

{{/* How new pods serve HTTP, such as https:3000. */}}
{{- define "biplane.endpoint" -}}
{{- ternary "http" "https" (empty .Values.tls.existingSecret) }}:{{ int .Values.ports.http -}}
{{- end -}}

{{/* The same of a pod that exists, or of a template for one. */}}
{{- define "biplane.endpointOf" -}}
{{- range .spec.containers }}
{{- if eq .name "biplane" }}
{{- lower .readinessProbe.httpGet.scheme }}:
{{- range .ports }}{{ if eq .name "http" }}{{ int .containerPort }}{{ end }}{{ end }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "biplane.isClustered" -}}
{{- if gt (int .Values.replicas) 1 }}true{{ end -}}
{{- end -}}

{{/* Not empty if this or an earlier install of the release has left a volume. */}}
{{- define "biplane.hasVolumes" -}}
{{- range $id := until 5 }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" (include "biplane.name" $) $id) }}true{{ end }}
{{- end }}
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
address = "{{ include "biplane.wildcard" $ }}:{{ $port }}"
{{- if $values.tls.existingSecret }}
{{- if eq $name "quic" }}
[quic.certificate]
{{- else }}
[{{ $name }}.tls]
enabled = true
{{- end }}
{{- if ne $name "http" }}
self_signed = false
{{- else if $values.tls.caKey }}
ca_file = "/etc/biplane-tls/{{ $values.tls.caKey }}"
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
{{- if include "biplane.hasFront" . }}

[cluster.front]
host = {{ include "biplane.frontHost" . | quote }}
ports.tcp = {{ int $values.ports.tcp }}
{{- with int $values.ports.websocket }}
ports.websocket = {{ . }}
{{- end }}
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

{{/* A single node is always the primary. */}}
{{- define "biplane.hasFront" -}}
{{- if and (.Values.front).enabled (include "biplane.isClustered" .) }}true{{ end -}}
{{- end -}}

{{- define "biplane.frontSelector" -}}
app.kubernetes.io/name: biplane-front
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "biplane.frontHost" -}}
{{- .Values.front.host | default (printf "%s-front.%s.svc.%s" (include "biplane.name" .) .Release.Namespace .Values.clusterDomain) -}}
{{- end -}}

{{/* deploy/haproxy.cfg, which explains these lines, for pods that change their addresses. */}}
{{- define "biplane.haproxy" -}}
{{- /* A port that differs from those of clients. */ -}}
{{- $election := printf "127.0.0.1:%d" (int .Values.ports.replica) -}}
{{- $wildcard := include "biplane.wildcard" . -}}
global
    maxconn {{ int .Values.front.maxConnections }}
    # Clients never close by themselves.
    hard-stop-after 5s

resolvers pods
    parse-resolv-conf

defaults
    mode tcp
    timeout client 24h
    timeout server 24h
    option tcpka
    option httpchk
    http-check send meth GET uri /health/primary ver HTTP/1.1 hdr host biplane
    timeout check 1500ms
    default-server check port {{ int .Values.ports.http }} inter 1s fastinter 250ms downinter 250ms fall 2 rise 1
    default-server on-marked-down shutdown-sessions
{{- if .Values.tls.existingSecret }}
    default-server check-ssl verify none
{{- end }}
    timeout connect 1s
    retries 20
    option redispatch 1
{{- range $name := list "tcp" "websocket" }}
{{- with $port := int (get $.Values.ports $name) }}

listen {{ $name }}
    bind {{ $wildcard }}:{{ $port }}{{ if eq $wildcard "[::]" }} v4v6{{ end }}
{{- if eq $name "tcp" }}
    tcp-request inspect-delay 100ms
    tcp-request content accept if WAIT_END
{{- end }}
{{- range $id := until (int $.Values.replicas) }}
    server node-{{ $id }} {{ include "biplane.host" (list $ $id) }}:{{ $port }} resolvers pods resolve-prefer ipv4 init-addr none
{{- end }}
    server election {{ $election }} backup no-check ssl verify none
{{- end }}
{{- end }}

frontend election
    bind {{ $election }}
    tcp-request connection reject
{{- end -}}
