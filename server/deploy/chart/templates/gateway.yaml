{{- include "leasehold.merged" (list . "leasehold.gateway") }}
{{- define "leasehold.gateway" }}
{{- if .Values.gateway.enabled }}
{{- $endpoints := list }}
{{- range until (include "leasehold.members" . | int) }}
{{- $endpoints = append $endpoints (printf "leasehold-%d.%s.svc:7400" . $.Release.Namespace) }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: leasehold-gateway
spec:
  selector: { app.kubernetes.io/name: leasehold-gateway }
  ports:
    - { name: grpc, port: 7450 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: leasehold-gateway
spec:
  replicas: {{ .Values.gateway.replicas }}
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold-gateway }
  template:
    metadata:
      labels: { app.kubernetes.io/name: leasehold-gateway, app.kubernetes.io/part-of: leasehold }
    spec:
      {{- include "leasehold.pod" . | nindent 6 }}
      containers:
        - name: leasehold-grpc
          {{- include "leasehold.container" . | nindent 10 }}
          command:
            - leasehold-grpc
            - --listen=0.0.0.0:7450
            - --endpoints={{ join "," $endpoints }}
            - --ca=/etc/leasehold/ca.pem
            - --tls-cert=/etc/leasehold/gateway.pem
            - --tls-key=/etc/leasehold/gateway-key.pem
          # The kubelet's gRPC probe cannot use TLS.
          readinessProbe:
            tcpSocket: { port: 7450 }
          resources:
            requests: { cpu: 100m, memory: 64Mi }
          volumeMounts:
            - { name: files, mountPath: /etc/leasehold, readOnly: true }
      {{- include "leasehold.files" "leasehold-gateway" | nindent 6 }}
{{- end }}
{{- end }}
