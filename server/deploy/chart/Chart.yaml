apiVersion: v2
name: leasehold
description: A distributed lock service
version: 0.11.0
appVersion: 0.11.0
