{{- /* The time limit is for tools that run this hook at every sync, and for a reinstall from old files. */}}
{{- if and (lt (now | unixEpoch | int64) (int64 .Values.firstStartUntil)) (not .Values.maintenance) }}
# Tells the cluster that it is the first one with these Secrets, so that no earlier lock can be valid.
apiVersion: batch/v1
kind: Job
metadata:
  name: leasehold-first-start
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    metadata:
      labels: { app.kubernetes.io/name: leasehold-first-start, app.kubernetes.io/part-of: leasehold }
    spec:
      restartPolicy: Never
      {{- include "leasehold.ops" (dict "root" . "command" (list "leasehold" "end-quarantine" "--timeout=4m")) | nindent 6 }}
{{- end }}
