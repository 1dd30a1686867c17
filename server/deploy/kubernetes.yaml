# Three nodes with TLS. All pods have the same files, and each finds its id by its host name:
#
#   leaseholdd init --shared leasehold-{0,1,2}.leasehold.NAMESPACE.svc
#   kubectl -n NAMESPACE create secret generic leasehold --from-file=leasehold/nodes/all
#   kubectl -n NAMESPACE apply -f kubernetes.yaml
#
# A change of the image or of the secret takes effect with `./rollout.sh -n NAMESPACE`.
apiVersion: v1
kind: Service
metadata:
  name: leasehold
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: leasehold }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7401 }
    - { name: metrics, port: 7402 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasehold
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: leasehold
spec:
  serviceName: leasehold
  # This number does not change the cluster's members; `leasehold member` does.
  replicas: 3
  # A new cluster begins only when all its nodes run.
  podManagementPolicy: Parallel
  # A rolling update would ignore the budget, and stop a second pod while one is down. rollout.sh uses
  # evictions instead. The null removes the setting from a StatefulSet that exists already.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold }
  template:
    metadata:
      labels: { app.kubernetes.io/name: leasehold }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        # One pod on each machine. Remove this to try it on fewer than three.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: leasehold }
      # As few pods in each zone as possible. With DoNotSchedule, every machine needs a zone.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: leasehold }
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        # For io_uring instead of epoll, copy seccomp.json to /var/lib/kubelet/seccomp/leasehold.json on
        # each machine, and use { type: Localhost, localhostProfile: leasehold.json }.
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: leaseholdd
          image: leasehold:0.5.0
          args: [start, --config=/etc/leasehold/config.toml, "--admin-listen=0.0.0.0:7402", "--zone=$(ZONE)"]
          env:
            # Empty unless Kubernetes copies this label from the machine to the pod.
            - name: ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            - { name: metrics, containerPort: 7402 }
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
          # No CPU limit: a node that reaches one pauses for up to 100 ms at a time.
          resources:
            requests: { cpu: 500m, memory: 512Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: files, mountPath: /etc/leasehold, readOnly: true }
            - { name: data, mountPath: /var/lib/leasehold }
      volumes:
        - name: files
          # 0440. A node refuses keys that everybody can read.
          secret: { secretName: leasehold, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 5Gi }
