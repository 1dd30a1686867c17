# Values for a platform with a quota and its own users, and for backups to the store of test_kubernetes.py.
enabled: true
merge:
  all:
    metadata: { labels: { team: platform } }
  pods:
    metadata: { annotations: { sidecar.istio.io/inject: "false" } }
    spec:
      serviceAccountName: backups
      securityContext: { runAsUser: 1000680000, fsGroup: 1000680000, runAsGroup: $delete }
  Deployment/leasehold-ops:
    spec: { template: { spec: { containers: [{ name: leasehold, resources: { limits: { memory: 256Mi } } }] } } }
  StatefulSet:
    spec:
      template:
        spec:
          containers:
            - name: leaseholdd
              env: [{ name: AWS_REGION, value: us-east-1 }]
              envFrom: [{ secretRef: { name: store } }]
              volumeMounts: [{ name: scratch, mountPath: /scratch }]
          volumes: [{ name: scratch, emptyDir: {} }]
