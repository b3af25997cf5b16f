{{/*
Settings that are computed from the values.

`helm upgrade --reuse-values` ignores values.yaml, so a value that an earlier chart lacks can be
missing, and the templates supply its default.
*/}}

{{/* The number of bytes in a Kubernetes quantity, which may also end in "B". */}}
{{- define "larder.bytes" -}}
{{- $text := toString . | trimSuffix "B" }}{{ $unit := regexFind "([kMGTPE]|[KMGTPE]i)$" $text }}
{{- $bytes := trimSuffix $unit $text | float64 }}
{{- $power := get (dict "" 0 "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) }}
{{- range until $power }}{{ $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) }}{{ end }}
{{- if lt $bytes 1.0 }}{{ fail (printf "%v is not a size; use a quantity such as 90Gi" .) }}{{ end }}
{{- printf "%.0f" $bytes }}
{{- end }}

{{/* A quantity as Larder writes sizes. */}}
{{- define "larder.size" -}}
{{- $bytes := include "larder.bytes" . }}
{{- if regexMatch "[MGTP]i?B?$" (toString .) }}{{ trimSuffix "B" . }}B{{ else }}{{ $bytes }}B{{ end }}
{{- end }}

{{/* A StatefulSet's claim template is immutable, so a claim that was expanded in place counts too. */}}
{{- define "larder.checkClaim" -}}
{{- $server := .Values.server }}{{ $cache := include "larder.bytes" $server.cacheSize | float64 }}
{{- $claim := ((($server.claim).resources).requests).storage }}
{{- if and $claim (not $server.hostPath) }}{{ if gt $cache (include "larder.bytes" $claim | float64) }}
{{- $installed := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print "data-" (include "larder.name" .) "-0") }}
{{- $claim = dig "status" "capacity" "storage" $claim $installed }}
{{- if gt $cache (include "larder.bytes" $claim | float64) }}
{{- fail (printf "server.cacheSize (%v) is larger than the claim (%v); lower it, or raise server.claim.resources.requests.storage" $server.cacheSize $claim) }}
{{- end }}
{{- end }}{{ end }}
{{- end }}

{{/* The host directory with the mount. Pods name it in their hostPath, so an upgrade must not move it. */}}
{{- define "larder.mountPath" -}}
{{- $path := .Values.mount.path }}
{{- if not $path }}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (print (include "larder.name" .) "-mount") }}
{{- range dig "spec" "template" "spec" "volumes" list $installed }}{{ if eq .name "mount" }}{{ $path = .hostPath.path }}{{ end }}{{ end }}
{{- end }}
{{- $path | default "/var/lib/larder-files" }}
{{- end }}

{{/* Lines for [fuse]. Programs wait for the next mount node for long enough to pull its image. */}}
{{- define "larder.fuseSettings" -}}
{{- $settings := .Values.mount.settings | default "" }}
{{- if and (.Values.csi).enabled (not (regexMatch "(?m)^\\s*[\"']?keep_for" $settings)) }}{{ print "keep_for = \"10m\"\n" }}{{ end }}
{{- $settings }}
{{- end }}

{{/*
The name of the chart's service account, or nothing. Pods that already have another account keep it
until the values name or annotate this one, because their rights at the store may depend on it.
*/}}
{{- define "larder.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict }}{{ $name := include "larder.name" . }}
{{- if $account.name }}{{ $account.name }}
{{- else if not (dig "create" true $account) }}
{{- else if $account.annotations }}{{ $name }}
{{- else if not (or (.Values.server.pod).serviceAccountName (.Values.mount.pod).serviceAccountName) }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if or (not $installed) (dig "spec" "template" "spec" "serviceAccountName" "" $installed) }}{{ $name }}{{ end }}
{{- end }}
{{- end }}

{{- define "larder.driverName" -}}
{{ (.Values.csi).driverName | default "csi.larder.io" }}
{{- end }}

{{/* Takes two dictionaries. Each field of the second replaces that of the first, even if it is empty. */}}
{{- define "larder.override" -}}
{{- $fields := first . }}
{{- range $name, $value := last . }}{{ $_ := set $fields $name $value }}{{ end }}
{{- toYaml $fields }}
{{- end }}

{{/* The pod spec fields of each role, apart from containers and volumes. */}}
{{- define "larder.pod.node" -}}
enableServiceLinks: false
{{- with include "larder.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "larder.pod.server" -}}
{{- $labels := set (include "larder.labels" . | fromYaml) "app.kubernetes.io/component" "server" }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
{{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- if .Values.server.hostPath }}{{ $apart = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}{{ end }}
{{- $pod := .Values.server.pod | default dict | deepCopy }}
{{- $_ := set $pod "affinity" (include "larder.override" (list (dict "podAntiAffinity" $apart) $pod.affinity) | fromYaml) }}
{{- $defaults := include "larder.pod.node" . | fromYaml }}
{{- if (.Values.zones).enabled }}
{{- $spread := dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" (dict "matchLabels" $labels) }}
{{- $_ = set $defaults "topologySpreadConstraints" (list $spread) }}
{{- end }}
{{- include "larder.override" (list $defaults $pod) }}
{{- end }}

{{/* Without hostPID the mount can't tell that a writer was killed, and would upload its partial file. */}}
{{- define "larder.pod.mount" -}}
{{- $pod := dict "hostPID" true "priorityClassName" "system-node-critical" "tolerations" (list (dict "operator" "Exists")) "nodeSelector" (dict "kubernetes.io/os" "linux") }}
{{- /* Serverless nodes run no DaemonSets. The grace period covers a handover without resends. */}}
{{- $real := list (dict "key" "eks.amazonaws.com/compute-type" "operator" "NotIn" "values" (list "fargate")) (dict "key" "type" "operator" "NotIn" "values" (list "virtual-kubelet")) }}
{{- $_ := set $pod "affinity" (dict "nodeAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" (list (dict "matchExpressions" $real))))) }}
{{- $_ = set $pod "terminationGracePeriodSeconds" 3600 }}
{{- include "larder.override" (list (include "larder.pod.node" . | fromYaml | merge $pod) .Values.mount.pod) }}
{{- end }}

{{/* Otherwise Cluster Autoscaler evicts a DaemonSet's pod while others still write their last files. */}}
{{- define "larder.daemonAnnotations" -}}
cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
{{- end }}

{{- define "larder.pod.csi" -}}
{{- $mount := include "larder.pod.mount" . | fromYaml }}
{{- $pod := pick $mount "priorityClassName" "tolerations" "nodeSelector" "affinity" "imagePullSecrets" "serviceAccountName" }}
{{- $_ := set $pod "enableServiceLinks" false }}{{ $_ = set $pod "automountServiceAccountToken" false }}
{{- include "larder.override" (list $pod .Values.csi.pod) }}
{{- end }}
