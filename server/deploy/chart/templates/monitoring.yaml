{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: leasehold
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: leasehold }
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # The alerts expect one job for each cluster, whose name begins with "leasehold".
        - { targetLabel: job, replacement: leasehold-{{ .Release.Namespace }} }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: leasehold
  labels: {{ toJson .Values.monitoring.labels }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
