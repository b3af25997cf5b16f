{{- if and (eq (include "larder.zoneSource" .) "node") (dig "createRole" true (.Values.zones | default dict)) }}
{{- $name := print (include "larder.name" .) "." .Release.Namespace ".zone" }}
{{- $pods := list (include "larder.pod.server" . | fromYaml) }}
{{- if or .Values.mount.enabled (.Values.csi).enabled }}{{ $pods = append $pods (include "larder.pod.mount" . | fromYaml) }}{{ end }}
{{- $accounts := list }}
{{- range $pods }}{{ $accounts = append $accounts (.serviceAccountName | default "default") }}{{ end -}}
# Each pod reads the zone label of its Node once, when it starts.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }}}
subjects:
  {{- range uniq $accounts }}
  - {kind: ServiceAccount, name: {{ quote . }}, namespace: {{ quote $.Release.Namespace }}}
  {{- end }}
{{- end }}
