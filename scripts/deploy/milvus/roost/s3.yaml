# For Roost's chart, after values.yaml: your own bucket. Give Milvus the same.
config:
  object_storage: { address: "s3.example.com:443", ssl: true, region: us-east-1, bucket: my-bucket, root_path: file }
objectStorage: { existingSecret: object-storage }
