apiVersion: v2
name: leasehold
description: A distributed lock service
version: 0.12.0
appVersion: 0.12.0
