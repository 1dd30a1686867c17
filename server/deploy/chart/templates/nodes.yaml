{{- include "leasehold.merged" (list . "leasehold.nodes") }}
{{- define "leasehold.nodes" }}
{{- $kind := .Values.storage.kind | default "volume" }}
{{- include "leasehold.guards" . }}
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
  replicas: {{ include "leasehold.members" . }}
  # A new cluster begins only when all its nodes run.
  podManagementPolicy: Parallel
  {{- if eq .Values.updateStrategy "OnDelete" }}
  # A rolling update would ignore the budget, and stop a second pod while one is down. rollout.sh uses
  # evictions instead. The null removes the setting from a StatefulSet that exists already.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  {{- else }}
  updateStrategy: { type: RollingUpdate }
  {{- end }}
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold }
  template:
    metadata:
      labels: { app.kubernetes.io/name: leasehold }
    spec:
      {{- include "leasehold.pod" . | nindent 6 }}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: leasehold }
      {{- end }}
      # As few pods in each zone as possible. With DoNotSchedule, every machine needs a zone.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: leasehold }
      {{- if .Values.maintenance }}
      terminationGracePeriodSeconds: 1
      {{- end }}
      containers:
        - name: leaseholdd
          {{- include "leasehold.container" . | nindent 10 }}
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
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
          {{- end }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: files, mountPath: /etc/leasehold, readOnly: true }
            - { name: data, mountPath: /var/lib/leasehold }
            {{- if ne $kind "volume" }}
            - { name: log, mountPath: /var/lib/leasehold/data }
            {{- end }}
      {{- include "leasehold.files" "leasehold" | nindent 6 }}
        {{- if ne $kind "volume" }}
        - name: log
          emptyDir: {{ eq $kind "memory" | ternary "{ medium: Memory }" "{}" }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
{{- end }}
