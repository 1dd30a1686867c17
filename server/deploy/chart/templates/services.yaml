{{- include "leasehold.merged" (list . "leasehold.services") }}
{{- define "leasehold.services" }}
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
{{- range until (include "leasehold.members" . | int) }}
---
# An address that outlasts the pod. With a pod's own, a DNS cache keeps two replaced pods apart.
apiVersion: v1
kind: Service
metadata:
  name: leasehold-{{ . }}
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: leasehold-{{ . }} }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7401 }
{{- end }}
{{- end }}
