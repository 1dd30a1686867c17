{{- include "leasehold.merged" (list . "leasehold.network-policy") }}
{{- define "leasehold.network-policy" }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: leasehold
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: leasehold }
  ingress:
    - ports: [{ port: peer }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: leasehold }
    - ports: [{ port: client }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/part-of: leasehold }
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    # Read-only. No selector can name the API server, through which rollout.sh asks /stopz.
    - ports: [{ port: metrics }]
{{- end }}
{{- end }}
