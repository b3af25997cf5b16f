{{/* Names and selectors contain no version, because an upgrade cannot change them. */}}
{{- define "larder.name" -}}
{{ ternary .Release.Name (print .Release.Name "-larder") (contains "larder" .Release.Name) | trunc 50 | trimSuffix "-" }}
{{- end }}

{{- define "larder.labels" -}}
app.kubernetes.io/name: larder
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "larder.image" -}}
image: {{ print .Values.image.repository ":" (default .Chart.AppVersion .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "larder.args" -}}
- up
- --config=/etc/larder/config/larder.toml
- --cluster-key=/etc/larder/secret/cluster-key
- --join={{ include "larder.name" . }}-peers.{{ .Release.Namespace }}.svc:9712
- --peer-listen=0.0.0.0:9712
- --peer-advertise=$(POD_IP):9712
{{- if eq (include "larder.zoneSource" .) "node" }}
- --zone-from-node=$(NODE_NAME)
{{- end }}
{{- end }}

{{- define "larder.env" -}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: LARDER_STATE, value: /var/lib/larder/state}
{{- with include "larder.zoneSource" . }}
- {name: LARDER_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- if eq . "node" }}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- end }}
{{- end }}
{{- range .Values.env }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "larder.volumeMounts" -}}
- {name: data, mountPath: /var/lib/larder}
- {name: config, mountPath: /etc/larder/config}
- {name: secret, mountPath: /etc/larder/secret}
{{- range .Values.volumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "larder.volumes" -}}
- {name: config, configMap: {name: {{ include "larder.name" . }}}}
- {name: secret, secret: {secretName: {{ .Values.existingSecret | quote }}, defaultMode: 288}}
{{- range .Values.volumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The parts shared by the StatefulSet and the mount's DaemonSet. Takes the root, and "server" or "mount". */}}
{{- define "larder.pods" -}}
{{- $root := index . 0 }}{{ $role := index . 1 }}{{ $own := get $root.Values $role }}
{{- $path := "" }}{{ $settings := "" }}
{{- if eq $role "mount" }}{{ $path = include "larder.mountPath" $root }}{{ $settings = include "larder.fuseSettings" $root }}{{ end }}
{{- $labels := set (include "larder.labels" $root | fromYaml) "app.kubernetes.io/component" $role }}
{{- $sum := print $root.Values.config $settings | sha256sum -}}
updateStrategy: {{ toJson $own.updateStrategy }}
selector:
  matchLabels: {{ toJson $labels }}
template:
  metadata:
    {{- $onAzure := hasKey (($root.Values.serviceAccount).annotations | default dict) "azure.workload.identity/client-id" }}
    labels: {{ merge (dict) $labels $own.labels (ternary (dict "azure.workload.identity/use" "true") (dict) $onAzure) | toJson }}
    annotations: {{ merge (dict "checksum/config" $sum) $own.annotations (ternary (include "larder.daemonAnnotations" $root | fromYaml) dict (eq $role "mount")) | toJson }}
  spec:
    {{- include (print "larder.pod." $role) $root | nindent 4 }}
    containers:
      - name: larder
        {{- include "larder.image" $root | nindent 8 }}
        args:
          {{- include "larder.args" $root | nindent 10 }}
          - --cache=/var/lib/larder/cache:{{ include "larder.size" $own.cacheSize }}
          {{- if $path }}
          - --fuse=/mnt/larder/data
          - --mark-mountpoint
          {{- if ($root.Values.csi).enabled }}
          - --keep-mount
          {{- end }}
          {{- if $own.cacheOnly }}
          - --cache-only
          {{- end }}
          {{- end }}
        env:
          {{- if $path }}
          - {name: LARDER_KEEP_FREE, value: {{ dig "keepFreePercent" 20 $own | toString | quote }}}
          {{- end }}
          {{- include "larder.env" $root | nindent 10 }}
        envFrom: {{ toJson $root.Values.envFrom }}
        ports:
          - {name: s3, containerPort: 9710}
          - {name: http, containerPort: 9711}
          - {name: peers, containerPort: 9712}
        startupProbe: {httpGet: {path: /readyz, port: http, scheme: {{ $root.Values.httpScheme | default "HTTP" }} }, periodSeconds: 2, failureThreshold: 300}
        readinessProbe: {httpGet: {path: /readyz, port: http, scheme: {{ $root.Values.httpScheme | default "HTTP" }} }, timeoutSeconds: 5}
        livenessProbe: {httpGet: {path: /healthz, port: http, scheme: {{ $root.Values.httpScheme | default "HTTP" }} }, timeoutSeconds: 5, failureThreshold: 6}
        {{- if $own.leave }}
        lifecycle: {preStop: {exec: {command: [/usr/bin/larder, leave]}}}
        {{- end }}
        resources: {{ toJson $own.resources }}
        securityContext: {{ toJson $own.securityContext }}
        volumeMounts:
          {{- include "larder.volumeMounts" $root | nindent 10 }}
          {{- if $path }}
          - {name: mount, mountPath: /mnt/larder, mountPropagation: Bidirectional}
          {{- end }}
    volumes:
      {{- include "larder.volumes" $root | nindent 6 }}
      {{- range $name, $path := dict "data" $own.hostPath "mount" $path }}{{ if $path }}
      - {name: {{ $name }}, hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}}
      {{- end }}{{ end }}
{{- end }}
