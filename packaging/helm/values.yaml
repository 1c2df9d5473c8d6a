# HOST:PORT of the mons, as a list or separated by commas.
mons: []
# The directory of the cluster that holds the volumes.
root: /volumes

# The image from `packaging/build --image`. Import it on each node, or push it to your registry and name it here.
image: localhost/pando:0.7.0
# The image of the mounters. With "", they use `image`.
mounterImage: ""
imagePullPolicy: IfNotPresent
# Like `[{name: my-registry}]`.
imagePullSecrets: []

# Secrets in the namespace of the release, each with the key `credential`. Both are "" for a cluster without credentials.
secrets:
  # A user who may write to `root`. The nodes mount with it.
  node: pando
  # An administrator. Only the controller gets it.
  controller: pando-admin

storageClass:
  # "" creates none.
  name: pando
  reclaimPolicy: Delete
  parameters: {}
  mountOptions: []
# The class is created if Kubernetes has the API for snapshots. "" creates none.
snapshotClass: pando

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
kubeletDir: /var/lib/kubelet
# With the network of the node, mounts do not depend on the network plugin, which may stop before the pods do.
hostNetwork: true

# The nodes that get the driver and the mounter.
nodeSelector:
  kubernetes.io/os: linux
tolerations:
  - operator: Exists
# The controller runs on one of these nodes. It needs tolerations if all of them have taints.
controllerTolerations: []

# A cache of file contents on each node, for all its volumes. `path` is a directory of the node; "" means no cache.
diskCache:
  path: ""
  size: 10Gi

# S3 gateways behind the service RELEASE-s3, on port 7280 (docs/s3.md).
s3:
  # A secret with the files of `pando s3 key add`. "" runs no gateway.
  keys: ""
  # A secret of the type kubernetes.io/tls. A gateway needs it, or `trustedNetwork`.
  tls: ""
  # Serve plain HTTP without `tls`, because you trust the network of the pods.
  trustedNetwork: false
  # The directory of the cluster that holds the buckets.
  root: /buckets
  # Host names of the gateways beside those of the service, such as that of an Ingress. They refuse other names with dots.
  # Clients can also name a bucket as BUCKET.NAME.
  domains: []
  # Origins of web pages that may call the gateways (CORS), such as https://app.example.com.
  allowOrigins: []
  # The name of the key for reads without a signature.
  anonymous: ""
  replicas: 2

resources:
  s3: {requests: {cpu: 100m, memory: 256Mi}}
  controller: {requests: {cpu: 10m, memory: 64Mi}}
  # These two have the highest priority, so Kubernetes would evict other pods for their requests during an upgrade.
  node: {}
  # Each mounted volume needs about 256 MiB for its cache. Set no memory limit, or the kernel may kill mounts.
  mounter: {}

# The sidecars of the Kubernetes project.
sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.3.0
# Additional flags for each sidecar, like `provisioner: [--worker-threads=20]`.
sidecarArgs: {}
