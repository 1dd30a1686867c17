apiVersion: v2
name: leasehold
description: A distributed lock service
version: 0.9.0
appVersion: 0.9.0
