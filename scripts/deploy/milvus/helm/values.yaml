# For Milvus' chart 5.0.19, in the namespace of a release of Roost with the name roost.
image: { all: { tag: v2.6.20 } }
mixCoordinator: { enabled: false }
etcd: { enabled: false }
pulsarv3: { enabled: false }
# MinIO has withdrawn the images that the chart names. Milvus' copy has the client mc too.
minio:
  image: &store { repository: milvusdb/minio, tag: RELEASE.2024-12-18T13-15-44Z }
  mcImage: *store
externalEtcd:
  enabled: true
  endpoints: ["roost-0.roost:19530", "roost-1.roost:19530", "roost-2.roost:19530"]
extraConfigFiles:
  user.yaml: |
    etcd: { auth: { enabled: true, userName: root } }
    common: { security: { authorizationEnabled: true } }
    mq: { type: woodpecker }
    grpc: { client: { keepAliveTimeout: 2000 } }
proxy:
  extraEnv: &secrets
    - { name: ETCD_AUTH_PASSWORD, valueFrom: { secretKeyRef: { name: roost, key: milvus-password } } }
streamingNode: { extraEnv: *secrets }
queryNode: { extraEnv: *secrets }
dataNode: { extraEnv: *secrets }
