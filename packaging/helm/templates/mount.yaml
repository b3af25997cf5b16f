{{- if .Values.mount.enabled }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "larder.name" . }}-mount
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  {{- include "larder.pods" (list . "mount") | nindent 2 }}
{{- end }}
