apiVersion: v2
name: zeoraid
description: A replicated ZEO server for ZODB, with automatic failover (experimental)
type: application
version: 0.3.0
kubeVersion: ">=1.25.0-0"
