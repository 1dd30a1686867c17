# In a parent chart, put these values under `leasehold:`, including `members`.
#
# The chart makes no Secrets, so tools may render it again at each sync. `leaseholdd init --kubernetes NAMESPACE`
# writes them, and the file kubernetes/values.yaml with this value:

# Number of pods. It does not change the cluster's members; `leasehold member` does. Without it, a new
# cluster gets three pods, and the upgrade of a larger one fails.
members:

# By default, `leasehold` with the chart's version as its tag.
image: ""
imagePullSecrets: []

storage:
  # Where the log is: `volume`, `emptyDir` or `memory` (docs/operate/storage.md). With the last two, a pod
  # that comes back empty replaces itself, and its volume keeps only a few small files.
  kind: volume
  # `init --storage` sets this and `kind`. It says that config.toml has the settings for the kind.
  configured: false
  size: 5Gi
  # Empty for the default class. For the kind `volume`, choose fast disks: every grant waits for a sync.
  class: ""

# No CPU limit: a node that reaches one pauses for up to 100 ms at a time.
resources:
  requests: { cpu: 500m, memory: 512Mi }
  limits: { memory: 512Mi }

# Set this to false to try the chart on fewer machines than members.
onePodPerMachine: true
nodeSelector: {}
tolerations: []
priorityClassName: ""

# If the default profile forbids io_uring, copy seccomp.json to /var/lib/kubelet/seccomp/leasehold.json on
# each machine, and set this to leasehold.json.
seccompProfile: ""

# With OnDelete, rollout.sh restarts the pods. RollingUpdate needs no script, but stops a second pod
# while one is down.
updateStrategy: OnDelete

# Starts the pods without their nodes, for `leaseholdd restore`.
maintenance: false

# A pod for `kubectl exec deploy/leasehold-ops -- leasehold …`, with an administrator's credential.
opsPod: true

# The gRPC gateway, at leasehold-gateway.NAMESPACE.svc:7450.
gateway:
  enabled: false
  replicas: 2

# A PodMonitor and the alerts, for the Prometheus operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}

networkPolicy:
  enabled: false
  # Who may connect as a client, as in a NetworkPolicy's `from`. By default, all pods of the namespace.
  clients:
    - podSelector: {}

# Any other setting of an object. The keys are `all`, `pods` for every pod template, a kind, or KIND/NAME; they
# apply in this order. Maps are merged, and so are lists whose items have names. Other lists are replaced, and
# `$delete` removes a key. Change the containers `leaseholdd`, `leasehold` and `leasehold-grpc` under their own
# objects, because `pods` would add them to every pod. `helm template` shows the result.
#
# This example lets OpenShift choose the user, and suits a namespace with a memory quota:
#
#   merge:
#     pods:
#       metadata: { annotations: { sidecar.istio.io/inject: "false" } }
#       spec: { securityContext: { runAsUser: $delete, runAsGroup: $delete, fsGroup: $delete } }
#     Deployment/leasehold-ops:
#       spec: { template: { spec: { containers: [{ name: leasehold, resources: { limits: { memory: 256Mi } } }] } } }
merge: {}
