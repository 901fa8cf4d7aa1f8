# For milvus-operator 1.3.8, with TLS and your own bucket. Roost takes all three files of ../roost.
apiVersion: milvus.io/v1beta1
kind: Milvus
metadata: { name: milvus, namespace: default }
spec:
  mode: cluster
  components:
    image: milvusdb/milvus:v2.6.20
    mixCoord: { replicas: 0 }
    # With TLS the operator does not log in to check etcd, so the password can stay in its Secret.
    env:
      - { name: ETCD_AUTH_PASSWORD, valueFrom: { secretKeyRef: { name: roost, key: milvus-password } } }
    volumes: [{ name: tls, secret: { secretName: milvus-tls } }]
    volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
  dependencies:
    msgStreamType: woodpecker
    etcd:
      external: true
      # Fully qualified names, because the operator connects to these endpoints too.
      endpoints:
        - roost-0.roost.default.svc.cluster.local:19530
        - roost-1.roost.default.svc.cluster.local:19530
        - roost-2.roost.default.svc.cluster.local:19530
    storage: { external: true, type: S3, endpoint: "s3.example.com:443", secretRef: object-storage }
  config:
    # The operator would name channels, keys and bucket after this resource. They must be those of Roost.
    msgChannel: { chanNamePrefix: { cluster: by-dev } }
    # With any other tlsCACert, Milvus' engine does not verify the store's certificate.
    minio: { bucketName: my-bucket, rootPath: file, useSSL: true, region: us-east-1, ssl: { tlsCACert: "" } }
    etcd:
      rootPath: by-dev
      auth: { enabled: true, userName: root }
      ssl: { enabled: true, tlsCert: /tls/milvus.crt, tlsKey: /tls/milvus.key, tlsCACert: /tls/ca.crt }
    common: { security: { authorizationEnabled: true, internaltlsEnabled: true, tlsMode: 1 } }
    tls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    internaltls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    # With TLS, the REST API needs a port of its own.
    proxy: { http: { port: 8080 } }
    grpc: { client: { keepAliveTimeout: 2000 } }
