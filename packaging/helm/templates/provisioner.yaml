{{- $csi := .Values.csi | default dict }}{{ $class := $csi.storageClass | default dict }}
{{- if $class.path }}
{{- if not $csi.enabled }}{{ fail "csi.storageClass.path needs csi.enabled" }}{{ end }}
{{- $own := $csi.provisioner | default dict }}
{{- $name := print (include "larder.name" .) "-provisioner" }}
{{- $role := print (include "larder.name" .) "." .Release.Namespace ".provisioner" }}
{{- $labels := dict "app.kubernetes.io/name" "larder-csi" "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "provisioner" }}
{{- /* It calls the driver of its machine, so it must run where the driver does. */}}
{{- $pod := pick (include "larder.pod.csi" . | fromYaml) "nodeSelector" "affinity" "imagePullSecrets" "enableServiceLinks" }}
{{- $_ := set $pod "serviceAccountName" $name -}}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $class.name | default (include "larder.name" .) | quote }}
  labels: {{- include "larder.labels" . | nindent 4 }}
  annotations: {{ $class.annotations | default dict | toJson }}
provisioner: {{ include "larder.driverName" . | quote }}
parameters: {path: {{ quote $class.path }}{{ if $class.writeBack }}, writeBack: "true"{{ end }}}
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      {{- include "larder.override" (list $pod ($own.pod | default dict)) | nindent 6 }}
      containers:
        - name: provisioner
          image: {{ $own.image | default "registry.k8s.io/sig-storage/csi-provisioner:v5.3.0" | quote }}
          args:
            - --csi-address=/plugins/{{ include "larder.driverName" . }}@node.sock
            - --extra-create-metadata
            - --leader-election
            - --timeout=30s
            # Each deletion is a job, so this bounds the jobs that start at once.
            - --worker-threads=8
          resources: {{ $own.resources | default dict | toJson }}
          # SELinux lets only a privileged container use the socket of another.
          securityContext: {privileged: true, runAsUser: 0}
          volumeMounts: [{name: plugins, mountPath: /plugins, readOnly: true}]
      volumes:
        - name: plugins
          hostPath: {path: {{ print ($csi.kubeletDir | default "/var/lib/kubelet") "/plugins_registry" | clean | quote }}, type: Directory}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $role }}
  labels: {{- include "larder.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "larder.labels" . | nindent 4 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
{{- range $kind, $bound := dict "ClusterRole" $role "Role" $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ quote $bound }}
  labels: {{- include "larder.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $bound }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}
{{- end }}
