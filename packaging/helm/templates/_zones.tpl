{{/* Where pods learn their zone: "pod", "node", or nothing if zones are off. */}}
{{- define "larder.zoneSource" -}}
{{- if (.Values.zones).enabled }}
{{- $source := .Values.zones.source | default "auto" }}
{{- if eq $source "auto" }}{{ $source = ternary "pod" "node" (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version) }}{{ end }}
{{- if and (eq $source "node") (.Values.fluid).enabled }}
{{- fail "Fluid's pods can't read their Node; zones with fluid.enabled need Kubernetes 1.35, or zones.source=pod and the zone label on each pod" }}
{{- end }}
{{- $source }}
{{- end }}
{{- end }}

{{/* The Service spec fields. PreferSameZone is the name of PreferClose from Kubernetes 1.34 on. */}}
{{- define "larder.serviceSpec" -}}
{{- $spec := dict }}{{ $version := .Capabilities.KubeVersion.Version }}
{{- if and (.Values.zones).enabled (semverCompare ">=1.31.0-0" $version) }}
{{- $_ := set $spec "trafficDistribution" (ternary "PreferSameZone" "PreferClose" (semverCompare ">=1.34.0-0" $version)) }}
{{- end }}
{{- include "larder.override" (list $spec ((.Values.service).spec | default dict)) }}
{{- end }}

{{/* The Service's annotations. Before Kubernetes 1.31 only an annotation keeps traffic in its zone. */}}
{{- define "larder.serviceAnnotations" -}}
{{- $annotations := dict }}
{{- if and (.Values.zones).enabled (semverCompare "<1.31.0-0" .Capabilities.KubeVersion.Version) }}
{{- $_ := set $annotations "service.kubernetes.io/topology-mode" "Auto" }}
{{- end }}
{{- include "larder.override" (list $annotations ((.Values.service).annotations | default dict)) }}
{{- end }}
