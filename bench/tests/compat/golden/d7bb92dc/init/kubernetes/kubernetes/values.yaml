# Written by leaseholdd, which overwrites any change.
members: 3
storage: { kind: memory, configured: true }
resources: { requests: { memory: 1Gi }, limits: { memory: 1Gi } }
