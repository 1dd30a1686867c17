# Three nodes with TLS, without Helm. docs/operate/kubernetes.md says how to use this file.
# Generated from the chart by server/deploy/manifest.sh.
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
# An address that outlasts the pod. With a pod's own, a DNS cache keeps two replaced pods apart.
apiVersion: v1
kind: Service
metadata:
  name: leasehold-0
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: leasehold-0 }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7401 }
---
# An address that outlasts the pod. With a pod's own, a DNS cache keeps two replaced pods apart.
apiVersion: v1
kind: Service
metadata:
  name: leasehold-1
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: leasehold-1 }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7401 }
---
# An address that outlasts the pod. With a pod's own, a DNS cache keeps two replaced pods apart.
apiVersion: v1
kind: Service
metadata:
  name: leasehold-2
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: leasehold-2 }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7401 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: leasehold
spec:
  serviceName: leasehold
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
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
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
      containers:
        - name: leaseholdd
          image: leasehold:0.12.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
          args:
            - start
            - --config=/etc/leasehold/config.toml
            - --admin-listen=0.0.0.0:7402
            - --zone=$(ZONE)
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
          env:
            # Empty unless Kubernetes copies this label from the machine to the pod.
            - name: ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            - { name: metrics, containerPort: 7402 }
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - { name: files, mountPath: /etc/leasehold, readOnly: true }
            - { name: data, mountPath: /var/lib/leasehold }
      volumes:
        - name: files
          # 0440. Leasehold refuses keys that everybody can read.
          secret: { secretName: leasehold, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 5Gi }
