# A patch for your Milvus resource: all but the coordinator run. Enter your own numbers.
spec:
  components:
    proxy: { replicas: 1 }
    streamingNode: { replicas: 1 }
    queryNode: { replicas: 1 }
    dataNode: { replicas: 1 }
