{{- if .Values.fluid.enabled }}
apiVersion: data.fluid.io/v1alpha1
kind: ThinRuntimeProfile
metadata:
  name: {{ include "larder.name" . }}
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  fileSystemType: larder
  volumes:
    {{- include "larder.volumes" . | nindent 4 }}
    - {name: data, emptyDir: {}}
  fuse:
    image: {{ quote .Values.image.repository }}
    imageTag: {{ default .Chart.AppVersion .Values.image.tag | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args:
      {{- include "larder.args" . | nindent 6 }}
      - --cache=/var/lib/larder/cache:{{ include "larder.size" .Values.mount.cacheSize }}
      - --fuse=$(MOUNT_POINT)
      - --mark-mountpoint
      {{- if .Values.mount.cacheOnly }}
      - --cache-only
      {{- end }}
    env: {{- include "larder.env" . | nindent 6 }}
    resources: {{ toJson .Values.mount.resources }}
    readinessProbe: {httpGet: {path: /readyz, port: 9711, scheme: {{ .Values.httpScheme | default "HTTP" }} }}
    volumeMounts: {{- include "larder.volumeMounts" . | nindent 6 }}
{{- end }}
