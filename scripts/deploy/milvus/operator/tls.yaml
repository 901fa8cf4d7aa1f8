# A patch for your Milvus resource: TLS on all connections with Roost.
spec:
  components:
    # These lists replace yours, so add your own entries.
    volumes: [{ name: tls, secret: { secretName: milvus-tls } }]
    volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
  config:
    etcd:
      ssl: { enabled: true, tlsCert: /tls/milvus.crt, tlsKey: /tls/milvus.key, tlsCACert: /tls/ca.crt }
    common: { security: { internaltlsEnabled: true, tlsMode: 1 } }
    tls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    internaltls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    # With TLS, the REST API needs a port of its own.
    proxy: { http: { port: 8080 } }
