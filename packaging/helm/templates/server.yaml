{{- include "larder.checkClaim" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "larder.name" . }}-peers
  replicas: {{ .Values.server.replicas }}
  podManagementPolicy: Parallel
  {{- include "larder.pods" (list . "server") | nindent 2 }}
  {{- if not .Values.server.hostPath }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{ toJson .Values.server.claim }}
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "larder.labels" . | nindent 6 }}
      app.kubernetes.io/component: server
