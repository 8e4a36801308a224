apiVersion: v2
name: quoin
description: An etcd-compatible key-value store that manages its own membership
type: application
version: 1.0.0
appVersion: 1.0.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
