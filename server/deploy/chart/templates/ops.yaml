{{- include "leasehold.merged" (list . "leasehold.ops") }}
{{- define "leasehold.ops" }}
{{- if .Values.opsPod }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: leasehold-ops
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold-ops }
  template:
    metadata:
      labels: { app.kubernetes.io/name: leasehold-ops, app.kubernetes.io/part-of: leasehold }
    spec:
      {{- include "leasehold.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: leasehold
          {{- include "leasehold.container" . | nindent 10 }}
          command: [sleep, infinity]
          envFrom:
            - configMapRef: { name: leasehold-client-ops }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          volumeMounts:
            - { name: files, mountPath: /etc/leasehold, readOnly: true }
      {{- include "leasehold.files" "leasehold-client-ops" | nindent 6 }}
{{- end }}
{{- end }}
