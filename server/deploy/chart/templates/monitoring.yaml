{{- include "leasehold.merged" (list . "leasehold.monitoring") }}
{{- define "leasehold.monitoring" }}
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
    # These metrics come from kube-state-metrics.
    - name: leasehold-kubernetes
      rules:
        - alert: LeaseholdPodsOutdated
          expr: |
            kube_statefulset_status_replicas_updated{namespace="{{ .Release.Namespace }}",statefulset="leasehold"}
              < kube_statefulset_replicas{namespace="{{ .Release.Namespace }}",statefulset="leasehold"}
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: "pods of Leasehold in {{ .Release.Namespace }} lack the last change; run rollout.sh"
{{- end }}
{{- end }}
