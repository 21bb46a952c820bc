apiVersion: v2
name: quorate
description: A replicated key-value store with etcd's API
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.23.0-0"
