apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
data:
  larder.toml: {{ print .Values.config "\n[fuse]\nallow_other = true\n" (include "larder.fuseSettings" .) | toJson }}
