{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- if eq ($ingress.s3Host | default "") ($ingress.httpHost | default "") }}
{{- fail "the ingress needs a host name of its own for each endpoint; set ingress.s3Host, ingress.httpHost or both" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
  annotations: {{ $ingress.annotations | default dict | toJson }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tls }}
  tls: {{ toJson . }}
  {{- end }}
  rules:
    {{- range $port, $host := dict "s3" $ingress.s3Host "http" $ingress.httpHost }}{{ if $host }}
    - host: {{ quote $host }}
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: {{ include "larder.name" $ }}, port: {name: {{ $port }} } } } }
    {{- end }}{{ end }}
{{- end }}
