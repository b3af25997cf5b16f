image:
  # The repository that you pushed the image to.
  repository: ""
  # Defaults to the chart's version.
  tag: ""
  pullPolicy: IfNotPresent

# A secret with the entry `cluster-key`, which authenticates the pods and encrypts their traffic.
# All its entries are mounted in /etc/larder/secret.
existingSecret: ""

# The contents of larder.toml, without addresses, [[cache]] and [fuse].
config: ""
# Set to HTTPS if [http] has a certificate. Used by the probes and the ServiceMonitor.
httpScheme: HTTP

# Added to every container: store credentials, certificates, directories.
env: []
envFrom: []
volumes: []
volumeMounts: []

# The account of the servers and the mount nodes, unless their `pod` names another.
serviceAccount:
  create: true
  # Defaults to the name of the StatefulSet. With `create: false`, an existing account.
  name: ""
  # For workload identity, such as eks.amazonaws.com/role-arn, iam.gke.io/gcp-service-account
  # or azure.workload.identity/client-id. With the last, the pods also get the label that AKS needs.
  annotations: {}

server:
  replicas: 3
  # A quantity such as 90Gi or 90GiB, at most the claim. Leave a tenth of the volume for the state.
  cacheSize: 90Gi
  # The persistent volume claim of each pod.
  claim:
    accessModes: [ReadWriteOnce]
    resources: {requests: {storage: 100Gi}}
  # A host directory owned by user 65532, instead of the claim. Each server then needs a machine of its own.
  hostPath: ""
  # Hand a pod's cached data to its peers before it terminates. Disable for faster restarts.
  leave: true
  # Use OnDelete, here and for `mount`, for a release whose nodes must restart together.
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
  # Any pod spec fields: nodeSelector, tolerations, affinity, serviceAccountName, imagePullSecrets …
  # Servers avoid each other's machines, unless you set affinity.podAntiAffinity.
  pod:
    terminationGracePeriodSeconds: 600
    securityContext:
      runAsNonRoot: true
      runAsUser: 65532
      fsGroup: 65532
      fsGroupChangePolicy: OnRootMismatch
      seccompProfile: {type: RuntimeDefault}

# Give each pod the zone of its machine, and keep the Service's traffic in the client's zone.
# Each zone then caches its own copy of the data, so its servers need room for all of it.
zones:
  enabled: false
  # pod: the pod's own zone label, which Kubernetes sets from 1.35 on. node: each pod reads its Node
  # from the API server. auto: by the version of the cluster.
  source: auto
  # With the source `node`, create the ClusterRole that lets the pods get nodes.
  createRole: true

# A DaemonSet: one extra node per machine, which serves the FUSE mount at `path`/data.
mount:
  # Implied by csi.enabled.
  enabled: false
  # Defaults to the path of the installed release, and else to /var/lib/larder-files.
  path: ""
  # The host directory for the state and the cache.
  hostPath: /var/lib/larder-mount
  cacheSize: 10Gi
  # The part of that disk which cached and written files leave free. The kubelet evicts pods below 10% or 15%.
  keepFreePercent: 20
  # Cache what is read here, but own no share of the data. For machines that come and go.
  cacheOnly: false
  # Create the ResourceQuota without which GKE refuses critical pods outside kube-system.
  priorityQuota: true
  # Additional lines for [fuse].
  settings: ""
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
  securityContext: {privileged: true, runAsUser: 0}
  labels: {}
  annotations: {}
  # Any pod spec fields. Each replaces its default:
  #   tolerations: [{operator: Exists}]
  #   priorityClassName: system-node-critical
  #   nodeSelector: {kubernetes.io/os: linux}
  #   affinity: no Fargate or virtual-kubelet node
  #   terminationGracePeriodSeconds: 3600
  #   hostPID: true    # without it, the partial file of a killed writer replaces the stored one
  pod: {}

# The CSI driver: a second DaemonSet, which gives pods volumes and holds the mount while its node restarts.
csi:
  enabled: false
  # Each release in a cluster needs its own name, and its own mount.path and mount.hostPath.
  driverName: csi.larder.io
  # The kubelet's --root-dir.
  kubeletDir: /var/lib/kubelet
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  labels: {}
  annotations: {}
  # Any pod spec fields. Placement, priority and imagePullSecrets default to those of mount.pod.
  pod: {}
  storageClass:
    # A directory of a writable mount, such as /lake/volumes. Each claim gets a directory below it.
    path: ""
    # The default is the name of the Service.
    name: ""
    # Delete removes a volume's files with its claim. Retain keeps them.
    reclaimPolicy: Delete
    # Whether a close returns before the store has the file.
    writeBack: false
    annotations: {}
  # Kubernetes' external-provisioner, which runs if storageClass.path is set.
  provisioner:
    image: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
    resources:
      requests: {cpu: 10m, memory: 64Mi}
    # Any pod spec fields. It must run on a machine that has the driver.
    pod: {}

# The Service for clients: S3 on port 9710, HTTP on 9711.
service:
  type: ClusterIP
  annotations: {}
  # Any other Service spec fields: loadBalancerSourceRanges, trafficDistribution …
  spec: {}

ingress:
  enabled: false
  className: ""
  # The host names of the two endpoints. One without a name is not exposed.
  s3Host: ""
  httpHost: ""
  annotations: {}
  tls: []

# Closes the port for peers to all pods but Larder's.
networkPolicy:
  enabled: false
  # Who may reach S3 and HTTP, as the `from` of an ingress rule. If empty, everyone.
  clients: []

# A ThinRuntimeProfile, for Fluid datasets in this namespace.
fluid:
  enabled: false

serviceMonitor:
  enabled: false
  labels: {}
  # Any ServiceMonitor endpoint fields: interval, tlsConfig …
  endpoint: {}
