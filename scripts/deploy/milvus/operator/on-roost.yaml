# A patch for your Milvus resource: Roost is its etcd, and clients need passwords.
spec:
  components:
    # Otherwise the operator restarts no pod for changed settings.
    updateConfigMapOnly: false
  dependencies:
    etcd:
      external: true
      inCluster: null
      # Fully qualified names, because the operator connects to these endpoints too.
      endpoints:
        - roost-0.roost.default.svc.cluster.local:19530
        - roost-1.roost.default.svc.cluster.local:19530
        - roost-2.roost.default.svc.cluster.local:19530
  config:
    etcd:
      # The operator logs in to check etcd, and takes the password only from here.
      auth: { enabled: true, userName: root, password: "MILVUS_PASSWORD" }
    common: { security: { authorizationEnabled: true } }
    grpc: { client: { keepAliveTimeout: 2000 } }
