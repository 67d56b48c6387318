{{/*
Whether separate hosts are "required" or "preferred". Without a value, only a release that is known
to be new gets the requirement: existing volumes may tie two pods to one host. A render that cannot
know must be told, since one guess risks a majority of the disks and the other strands a pod.
*/}}
{{- define "biplane.separateHosts" -}}
{{- $name := include "biplane.name" . }}
{{- $namespace := .Release.Namespace }}
{{- if .Values.separateHosts }}
{{- .Values.separateHosts }}
{{- else if hasKey (.Values.affinity | default dict) "podAntiAffinity" -}}
preferred
{{- else if or (lookup "apps/v1" "StatefulSet" $namespace $name) (include "biplane.hasVolumes" .) }}
{{- lookup "v1" "ConfigMap" $namespace (printf "%s-volumes" $name) | dig "data" "separateHosts" "preferred" }}
{{- else }}
{{- /*
`helm template` and Argo CD find nothing of an existing release either. Only a cluster answers with
a list, even an empty one, and Helm itself needs the right to list Secrets.
*/}}
{{- if lookup "v1" "Secret" $namespace "" -}}
required
{{- else if include "biplane.isClustered" . }}
{{- fail "`helm template` and Argo CD cannot see where the pods run, so choose: separateHosts=required gives each pod its own host, and is right for a new release. separateHosts=preferred leaves an existing release as it is, but one host may hold a majority of the volumes. See docs/kubernetes.md" }}
{{- else -}}
preferred
{{- end }}
{{- end }}
{{- end -}}

{{/* The value `affinity`, with the chart's podAntiAffinity unless it has its own. */}}
{{- define "biplane.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if not (hasKey $affinity "podAntiAffinity") }}
{{- $selector := dict "matchLabels" (include "biplane.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $rule := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
{{- if eq (include "biplane.separateHosts" .) "preferred" }}
{{- $rule = dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- end }}
{{- $_ := set $affinity "podAntiAffinity" $rule }}
{{- end }}
{{- toYaml $affinity }}
{{- end -}}

{{/* Refuses the requirement while pods share a host, since the rollout may find no other for them. */}}
{{- define "biplane.checkHosts" -}}
{{- if eq (include "biplane.separateHosts" .) "required" }}
{{- $podOn := dict }}
{{- range $id := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "biplane.name" $) $id }}
{{- with lookup "v1" "Pod" $.Release.Namespace $pod | dig "spec" "nodeName" "" }}
{{- if hasKey $podOn . }}
{{- fail (printf "pods %s and %s share the host %s: move one before you require separate hosts, as docs/kubernetes.md says" (get $podOn .) $pod .) }}
{{- end }}
{{- $_ := set $podOn . $pod }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
