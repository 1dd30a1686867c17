storage: { kind: memory, configured: true }
resources: { requests: { memory: 1Gi }, limits: { memory: 1Gi } }
