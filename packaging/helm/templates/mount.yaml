{{- if or .Values.mount.enabled (.Values.csi).enabled }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "larder.name" . }}-mount
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  {{- include "larder.pods" (list . "mount") | nindent 2 }}
{{- $classes := list "system-node-critical" "system-cluster-critical" }}
{{- $class := (include "larder.pod.mount" . | fromYaml).priorityClassName | default "" }}
{{- if and (has $class $classes) (dig "priorityQuota" true .Values.mount) (ne .Release.Namespace "kube-system") }}
---
# GKE admits pods of these classes only to a namespace that has a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "larder.name" . }}-critical
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: {{ toJson $classes }} }]
{{- end }}
{{- end }}
