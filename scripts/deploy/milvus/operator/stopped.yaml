# A patch for your Milvus resource: no pod runs.
spec:
  components:
    mixCoord: { replicas: 0 }
    proxy: { replicas: 0 }
    streamingNode: { replicas: 0 }
    queryNode: { replicas: 0 }
    dataNode: { replicas: 0 }
