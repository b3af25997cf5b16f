{{- if (.Values.networkPolicy).enabled }}
{{- $nodes := dict "matchLabels" (include "larder.labels" . | fromYaml) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  podSelector: {{ toJson $nodes }}
  policyTypes: [Ingress]
  ingress:
    {{- /* Fluid's pods are nodes too, and have labels of Fluid's choice. */}}
    - ports: [{port: 9712}]
      from: [{podSelector: {{ ternary dict $nodes (eq .Values.fluid.enabled true) | toJson }} }]
    - ports: [{port: 9710}, {port: 9711}]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
