apiVersion: v2
name: leasehold
description: A distributed lock service
version: 0.7.0
appVersion: 0.7.0
