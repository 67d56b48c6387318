{{/* Refuses values that contradict each other, or the release that is installed. */}}
{{- define "biplane.check" -}}
{{- $name := include "biplane.name" . }}
{{- if not (has (len .Values.advertisedAddresses) (list 0 (int .Values.replicas))) }}
{{- fail "advertisedAddresses needs one address for each replica" }}
{{- end }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $roster := dig "metadata" "annotations" "biplane/replicas" "" $installed }}
{{- if and $roster (ne (int $roster) (int .Values.replicas)) }}
{{- fail (printf "the volumes belong to a cluster of %s: docs/kubernetes.md says how to resize it" $roster) }}
{{- end }}
{{- $size := dig "metadata" "annotations" "biplane/volume-size" .Values.persistence.size $installed }}
{{- if ne $size .Values.persistence.size }}
{{- fail (printf "the volumes were made with %s: docs/kubernetes.md says how to enlarge them" $size) }}
{{- end }}
{{- /* The gate of a pod of chart 0.1 reads the new configuration, and would ask in the wrong way. */}}
{{- if and $installed (ne (include "biplane.endpointOf" $installed.spec.template) (include "biplane.endpoint" .)) }}
{{- range $id := until (int .Values.replicas) }}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) }}
{{- if and (contains "may-stop" (toJson .spec)) (not (dig "metadata" "annotations" "biplane/config" "" .)) }}
{{- fail (printf "pod %s is of an earlier chart: upgrade without changing ports.http or TLS, wait for the rollout, and change them then" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values }}
{{- $ports := list (int .ports.tcp) (int .ports.http) (int .ports.replica) (int .ports.websocket) }}
{{- $follow := .maintenance.follow | default "" }}
{{- $rules := dict
  "ports.tcp, http, websocket and replica must differ" (ne (len (uniq $ports)) 4)
  "auth.existingSecret excludes auth.rootPassword and the shared secrets" (and .auth.existingSecret (or .auth.rootPassword .auth.sharedSecret .auth.previousSharedSecret))
  "an encryption key needs encryption.enabled" (and (not .encryption.enabled) (or .encryption.key .encryption.existingSecret))
  "encryption.existingSecret excludes encryption.key" (and .encryption.key .encryption.existingSecret)
  "encryption.previousKeys needs encryption.key" (and .encryption.previousKeys (not .encryption.key))
  "tls.caKey needs tls.existingSecret" (and .tls.caKey (not .tls.existingSecret))
  "front.enabled needs 3 or 5 replicas" (and .front.enabled (eq (int .replicas) 1))
  "front.host needs front.enabled" (and .front.host (not .front.enabled))
  "backup.enabled needs backup.destination" (and (.backup).enabled (not (.backup).destination))
  "backup.every needs backup.destination" (and (.backup).every (not (.backup).destination))
  "maintenance.follow needs maintenance.bucketAccess for a bucket" (and (hasPrefix "s3:" $follow) (not .maintenance.bucketAccess))
  "maintenance.follow needs maintenance.backupClaim for a directory" (and (hasPrefix "/" $follow) (not .maintenance.backupClaim))
  "serviceMonitor.enabled needs serviceMonitor.tokenSecret" (and (.serviceMonitor).enabled (not (.serviceMonitor).tokenSecret))
  "affinity.podAntiAffinity excludes separateHosts" (and .separateHosts (hasKey (.affinity | default dict) "podAntiAffinity"))
  "podAnnotations must leave the chart's own alone" (pick .podAnnotations "biplane/config" "biplane/shared-secrets")
  "podLabels must leave the selector's labels alone" (pick .podLabels "app.kubernetes.io/name" "app.kubernetes.io/instance")
}}
{{- range $rule, $isBroken := $rules }}
{{- if $isBroken }}{{ fail $rule }}{{ end }}
{{- end }}
{{- include "biplane.checkSecretForms" . }}
{{- range .maintenance.pods }}
{{- if ge (int .) (int $.Values.replicas) }}{{ fail (printf "maintenance.pods: there is no pod %v" .) }}{{ end }}
{{- end }}
{{- range $key, $_ := .env }}
{{- if regexMatch "^(POD_INDEX|IGGY_((CONFIG_)?PATH|ROOT_.*|ENCRYPTION_.*|CLUSTER_(ENABLED|NODES_.*|AUTH_SHARED_SECRET)|(TCP|HTTP|QUIC|WEBSOCKET)_(ENABLED|ADDRESS)))$" $key }}
{{- fail (printf "env.%s contradicts what the chart sets from its other values" $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- include "biplane.checkNetwork" . }}
{{- end -}}

{{/* The nodes would refuse to start, and a rollout would stall at its first pod. */}}
{{- define "biplane.checkNetwork" -}}
{{- $waiver := "or, if the network is private, set insecureNetwork=true. See docs/kubernetes.md" }}
{{- if not .Values.insecureNetwork }}
{{- if not .Values.tls.existingSecret }}
{{- fail (printf "clients would send passwords and messages in clear text. Either set tls.existingSecret to a Secret such as that of `biplane init --helm %s --namespace %s`, after which all clients need TLS, %s" .Release.Name .Release.Namespace $waiver) }}
{{- else if and (include "biplane.isClustered" .) (not .Values.tls.replicas) }}
{{- fail (printf "the pods would replicate in clear text. Either set tls.replicas=true, which needs a restart of all pods together, %s" $waiver) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Takes the values. These rules are not in the schema, whose errors print the value. */}}
{{- define "biplane.checkSecretForms" -}}
{{- $shared := list "at least 32 characters" "^.{32,}$" }}
{{- $key := list "the base64 of 32 bytes, as `openssl rand -base64 32` prints it" "^[A-Za-z0-9+/]{43}=$" }}
{{- $fingerprint := list "a key's fingerprint, as `biplane status` prints it" "^[0-9a-f]{64}$" }}
{{- range $name, $rule := dict
  "auth.rootPassword" (list (compact (list .auth.rootPassword)) (list "3 to 100 characters" "^.{3,100}$"))
  "auth.sharedSecret" (list (compact (list .auth.sharedSecret)) $shared)
  "auth.previousSharedSecret" (list (compact (list .auth.previousSharedSecret)) $shared)
  "encryption.key" (list (compact (list .encryption.key)) $key)
  "each of encryption.previousKeys" (list .encryption.previousKeys $key)
  "each of encryption.retiredKeys" (list .encryption.retiredKeys $fingerprint)
}}
{{- range $value := first $rule }}
{{- range $pattern := rest (last $rule) }}
{{- if not (regexMatch $pattern $value) }}{{ fail (printf "%s must be %s" $name (first (last $rule))) }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
