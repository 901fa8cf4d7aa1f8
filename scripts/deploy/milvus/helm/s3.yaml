# For Milvus' chart, after values.yaml: your own bucket. Helm replaces a list as a whole, so the password is repeated.
minio: { enabled: false }
externalS3:
  enabled: true
  host: s3.example.com
  port: 443
  useSSL: true
  region: us-east-1
  bucketName: my-bucket
  rootPath: file
proxy:
  extraEnv: &secrets
    - { name: ETCD_AUTH_PASSWORD, valueFrom: { secretKeyRef: { name: roost, key: milvus-password } } }
    - { name: MINIO_ACCESS_KEY_ID, valueFrom: { secretKeyRef: { name: object-storage, key: accesskey } } }
    - { name: MINIO_SECRET_ACCESS_KEY, valueFrom: { secretKeyRef: { name: object-storage, key: secretkey } } }
    # With any other value, Milvus' engine does not verify the store's certificate.
    - { name: MINIO_SSL_TLSCACERT, value: "" }
streamingNode: { extraEnv: *secrets }
queryNode: { extraEnv: *secrets }
dataNode: { extraEnv: *secrets }
