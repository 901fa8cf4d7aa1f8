# For Roost's chart, beside a Milvus with the name milvus and its MinIO, from Milvus' chart or operator.
config:
  cluster:
    trusted_networks: [10.0.0.0/8] # replace it with the network of your pods
  object_storage: { address: "milvus-minio:9000", bucket: milvus-bucket, root_path: file }
objectStorage: { existingSecret: milvus-minio }
networkPolicy: { milvusRelease: milvus }
