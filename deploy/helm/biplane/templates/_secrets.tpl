{{/* Refuses an install or upgrade that would lose a secret, or give the volumes another one. */}}
{{- define "biplane.checkSecrets" -}}
{{- $name := include "biplane.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $used := include "biplane.usedSecrets" . | fromJson }}
{{- include "biplane.checkKey" (list . $used) }}
{{- with $used.auth }}
{{- include "biplane.checkAuth" (list $ . $installed) }}
{{- end }}
{{- end -}}

{{/* A value of a Secret or nothing, from a list of the root context, the Secret and the key. */}}
{{- define "biplane.stored" -}}
{{- if index . 1 }}
{{- lookup "v1" "Secret" (first .).Release.Namespace (index . 1) | dig "data" (last .) "" | b64dec }}
{{- end }}
{{- end -}}

{{/* The name of the Secret that this or an earlier install of the release has made, if any. */}}
{{- define "biplane.ownSecret" -}}
{{- $name := include "biplane.name" . }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if eq .Release.Name (dig "metadata" "labels" "app.kubernetes.io/instance" "" $secret) }}
{{- if hasKey $secret.metadata.labels "helm.sh/chart" }}{{ $name }}{{ end }}
{{- end }}
{{- end -}}

{{/*
The names of the Secrets that the volumes are used with, as JSON with the keys auth and encryption.
A key is missing if there are no volumes or nothing tells. Plain volumes have an empty encryption.
*/}}
{{- define "biplane.usedSecrets" -}}
{{- $name := include "biplane.name" . }}
{{- $used := dict }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $_ := set $used "encryption" "" }}
{{- $roles := dict "IGGY_ROOT_PASSWORD" "auth" "IGGY_ENCRYPTION_KEY" "encryption" }}
{{- range (first .spec.template.spec.containers).env }}
{{- if hasKey $roles .name }}
{{- $_ := set $used (get $roles .name) (dig "valueFrom" "secretKeyRef" "name" "" .) }}
{{- end }}
{{- end }}
{{- else }}
{{- if include "biplane.hasVolumes" . }}
{{- /* Chart 0.1 has left only its Secret. */}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-volumes" $name) }}
{{- $used = $record.data | default (dict "auth" (include "biplane.ownSecret" .)) }}
{{- end }}
{{- end }}
{{- toJson $used }}
{{- end -}}

{{/* The previous encryption keys as JSON, from a list of the root context and a Secret's name. */}}
{{- define "biplane.keysIn" -}}
{{- $stored := include "biplane.stored" (append . "previous-encryption-keys") }}
{{- regexFindAll "[A-Za-z0-9+/]{43}=" $stored -1 | default list | toJson }}
{{- end -}}

{{/* From a list of the root context and the used Secrets. */}}
{{- define "biplane.checkKey" -}}
{{- $root := first . }}
{{- $used := last . }}
{{- $values := $root.Values.encryption }}
{{- $wanted := $values.key | default (include "biplane.stored" (list $root $values.existingSecret "encryption-key")) }}
{{- $previous := $values.previousKeys | default (include "biplane.keysIn" (list $root $values.existingSecret) | fromJsonArray) }}
{{- /* The chart's own copy counts without volumes too: backups need it. */}}
{{- range $secret := list $used.encryption (include "biplane.ownSecret" $root) }}
{{- $held := include "biplane.stored" (list $root $secret "encryption-key") }}
{{- $heldPrevious := include "biplane.keysIn" (list $root $secret) | fromJsonArray }}
{{- $isSwap := and (has (trim $wanted) $heldPrevious) (has (trim $held) $previous) }}
{{- if and $held (ne (trim $held) (trim $wanted)) (not $isSwap) }}
{{- fail (printf "the Secret %s holds the encryption key of this release, and the values give another or none. Give that key, or first add the new one to encryption.previousKeys and then swap the two. To start afresh, uninstall, save the key for your backups, and delete the volumes and that Secret" $secret) }}
{{- end }}
{{- range $heldPrevious }}
{{- if not (or (has . $previous) (eq . (trim $wanted))) }}
{{- $fingerprint := include "biplane.fingerprint" . }}
{{- if not (has $fingerprint ($values.retiredKeys | default list)) }}
{{- fail (printf "the Secret %s holds a previous encryption key that the values lack, with the fingerprint %s. Keep it in encryption.previousKeys. If `biplane status` shows that no message needs it, save it for your backups and name that fingerprint in encryption.retiredKeys" $secret $fingerprint) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (hasKey $used "encryption") (eq (empty $used.encryption) $values.enabled) }}
{{- fail (printf "the volumes were made with encryption.enabled=%t, which cannot change" (not $values.enabled)) }}
{{- end }}
{{- end -}}

{{/* From a list of the root context, the Secret in use, and the installed StatefulSet. */}}
{{- define "biplane.checkAuth" -}}
{{- $root := first . }}
{{- $secret := index . 1 }}
{{- $values := $root.Values.auth }}
{{- $isClustered := include "biplane.isClustered" $root }}
{{- $wanted := dict
  "root-username" $values.rootUsername
  "root-password" $values.rootPassword
  "shared-secret" (ternary "" $values.sharedSecret (empty $isClustered))
  "previous-shared-secret" ($values.previousSharedSecret | default "")
}}
{{- $held := dict }}
{{- range $key := keys $wanted }}
{{- $_ := set $held $key (include "biplane.stored" (list $root $secret $key)) }}
{{- with $values.existingSecret }}
{{- $_ := set $wanted $key (include "biplane.stored" (list $root . $key)) }}
{{- end }}
{{- end }}
{{- range $key := list "root-username" "root-password" }}
{{- if and (get $held $key) (ne (get $held $key) (get $wanted $key)) }}
{{- fail (printf "%s differs from that in the Secret %s. Only the first boot reads it: change it in the cluster, then in that Secret, and then here" $key $secret) }}
{{- end }}
{{- end }}
{{- $old := list (get $held "shared-secret") (get $held "previous-shared-secret") }}
{{- $new := list (get $wanted "shared-secret") (get $wanted "previous-shared-secret") }}
{{- /* A single node does not use the shared secret of an existing Secret. */}}
{{- if and (first $old) (or $isClustered (eq $secret (include "biplane.ownSecret" $root))) }}
{{- /* Old and new pods run side by side, so each must accept what the other signs with. */}}
{{- if not (and (first $new) (has (first $new) $old) (has (first $old) $new)) }}
{{- fail (printf "the shared secret differs from that in the Secret %s: docs/kubernetes.md says how to rotate it" $secret) }}
{{- end }}
{{- with last . }}
{{- $isSeen := eq (int .metadata.generation) (int .status.observedGeneration) }}
{{- $isRolledOut := and $isSeen (eq (int .spec.replicas) (int .status.updatedReplicas)) }}
{{- if and (last $old) (not (deepEqual $old $new)) (not $isRolledOut) }}
{{- fail "the last round of the shared secret's rotation has not reached all pods: wait for the rollout" }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
