# Changes keys whose values reach the nodes in requests of the coordinators.
common:
  clusterID: 5
  defaultPartitionName: main
  entityExpiration: 864000
  security: { authorizationEnabled: true }
msgChannel: { chanNamePrefix: { cluster: prod } }
rootCoord: { dmlChannelNum: 4 }
minio: { bucketName: vectors, rootPath: a/b, region: us-east-1, requestTimeoutMs: 20000, ssl: { tlsMinVersion: "1.2" } }
autoIndex:
  params:
    build: '{"M": 8, "efConstruction": 64, "index_type": "HNSW", "metric_type": "L2"}'
dataCoord:
  segment: { maxSize: 256 }
  slot: { mixCompactionUsage: 2, indexTaskSlotUsage: 32 }
  jsonShreddingMaxColumns: 100
quotaAndLimits:
  dml: { enabled: true, insertRate: { max: 100, collection: { max: 50 } } }
  dql: { enabled: true, searchRate: { max: 1000 } }
