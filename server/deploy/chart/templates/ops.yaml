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
      {{- include "leasehold.ops" (dict "root" . "command" (list "sleep" "infinity")) | nindent 6 }}
{{- end }}
