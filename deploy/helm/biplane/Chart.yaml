apiVersion: v2
name: biplane
description: Replicated message streaming, compatible with Apache Iggy clients and replicas
type: application
version: 0.8.0
appVersion: 0.8.0
# A pod takes its replica id from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
