image:
  # Where you pushed the image.
  repository: ""
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent

# A secret with the entry `cluster-key`. Its entries are files in /etc/larder/secret.
existingSecret: ""

# larder.toml, without addresses, [[cache]] and [fuse].
config: ""
# HTTPS where [http] has a certificate. Probes and the ServiceMonitor ask by it.
httpScheme: HTTP

# For every container: keys of stores, certificates, directories.
env: []
envFrom: []
volumes: []
volumeMounts: []

server:
  replicas: 3
  # Leave a tenth of the volume for the state.
  cacheSize: 90GiB
  # The claim of each pod,
  claim:
    accessModes: [ReadWriteOnce]
    resources: {requests: {storage: 100Gi}}
  # or a directory of its machine that user 65532 owns. Keep such pods apart by `affinity`.
  hostPath: ""
  # A pod hands its cache to the others before it goes. Without it a restart is quicker.
  leave: true
  updateStrategy: {type: RollingUpdate}
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  securityContext:
    allowPrivilegeEscalation: false
    capabilities: {drop: [ALL]}
    readOnlyRootFilesystem: true
  labels: {}
  annotations: {}
  # Any fields of a pod: nodeSelector, tolerations, affinity, serviceAccountName, imagePullSecrets …
  pod:
    terminationGracePeriodSeconds: 600
    securityContext:
      runAsNonRoot: true
      runAsUser: 65532
      fsGroup: 65532
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile: {type: RuntimeDefault}

# One more node on each machine, which shows the mounts as files in `path`/data.
mount:
  enabled: false
  path: /mnt/larder
  hostPath: /var/lib/larder-mount
  cacheSize: 10GiB
  # More lines for [fuse].
  settings: ""
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
  securityContext: {privileged: true, runAsUser: 0}
  labels: {}
  annotations: {}
  pod: {}

# A ThinRuntimeProfile, for datasets of Fluid in this namespace.
fluid:
  enabled: false

serviceMonitor:
  enabled: false
  labels: {}
  # Any fields of its endpoint: interval, tlsConfig …
  endpoint: {}
