apiVersion: v2
name: leasehold
description: A distributed lock service
version: 0.10.0
appVersion: 0.10.0
