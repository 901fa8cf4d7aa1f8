# A patch for your Milvus resource: starts everything but the coordinator. Enter your own replica counts.
spec:
  components:
    proxy: { replicas: 1 }
    streamingNode: { replicas: 1 }
    queryNode: { replicas: 1 }
    dataNode: { replicas: 1 }
