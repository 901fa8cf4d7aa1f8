# For milvus-operator 1.3.8, with its MinIO. Roost takes ../roost/values.yaml.
apiVersion: milvus.io/v1beta1
kind: Milvus
metadata: { name: milvus, namespace: default }
spec:
  mode: cluster
  components:
    image: milvusdb/milvus:v2.6.20
    mixCoord: { replicas: 0 }
  dependencies:
    msgStreamType: woodpecker
    etcd:
      external: true
      # Fully qualified names, because the operator connects to these endpoints too.
      endpoints:
        - roost-0.roost.default.svc.cluster.local:19530
        - roost-1.roost.default.svc.cluster.local:19530
        - roost-2.roost.default.svc.cluster.local:19530
    storage:
      inCluster:
        # MinIO has withdrawn the images that the operator names. Milvus' copy has the client mc too.
        values:
          image: &store { repository: milvusdb/minio, tag: RELEASE.2024-12-18T13-15-44Z }
          mcImage: *store
  config:
    # The operator would name channels, keys and bucket after this resource. They must be those of Roost.
    msgChannel: { chanNamePrefix: { cluster: by-dev } }
    minio: { bucketName: milvus-bucket, rootPath: file }
    etcd:
      rootPath: by-dev
      # The operator logs in to check etcd, and takes the password only from here.
      auth: { enabled: true, userName: root, password: "MILVUS_PASSWORD" }
    common: { security: { authorizationEnabled: true } }
    grpc: { client: { keepAliveTimeout: 2000 } }
