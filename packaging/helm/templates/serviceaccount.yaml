{{- $account := .Values.serviceAccount | default dict }}{{ $name := include "larder.serviceAccount" . }}
{{- if and $name (dig "create" true $account) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
  annotations: {{ $account.annotations | default dict | toJson }}
{{- end }}
