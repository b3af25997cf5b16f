apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
  annotations: {{ include "larder.serviceAnnotations" . | fromYaml | toJson }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  {{- with include "larder.serviceSpec" . | fromYaml }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  selector: {{- include "larder.labels" . | nindent 4 }}
    app.kubernetes.io/component: server
  ports:
    - {name: s3, port: 9710}
    - {name: http, port: 9711}
---
# The name that nodes join: it resolves to the address of every node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" . }}-peers
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "larder.labels" . | nindent 4 }}
  ports:
    - {name: metrics, port: 9711}
    - {name: peers, port: 9712}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "larder.name" . }}
  labels: {{ toJson .Values.serviceMonitor.labels }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "larder.labels" . | nindent 6 }}
  endpoints: [{{ merge (dict "port" "metrics" "scheme" (.Values.httpScheme | default "HTTP" | lower)) (.Values.serviceMonitor.endpoint | default dict) | toJson }}]
{{- end }}
