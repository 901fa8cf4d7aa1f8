apiVersion: v2
name: roost
description: The coordinators and the etcd of a Milvus cluster, as one replicated program
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
