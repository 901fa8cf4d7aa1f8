# For Milvus' chart, after values.yaml: TLS. Helm replaces user.yaml as a whole, so its settings are repeated.
extraConfigFiles:
  user.yaml: |
    etcd:
      auth: { enabled: true, userName: root }
      ssl: { enabled: true, tlsCert: /tls/milvus.crt, tlsKey: /tls/milvus.key, tlsCACert: /tls/ca.crt }
    common: { security: { authorizationEnabled: true, internaltlsEnabled: true, tlsMode: 1 } }
    tls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    internaltls: { serverPemPath: /tls/milvus.crt, serverKeyPath: /tls/milvus.key, caPemPath: /tls/ca.crt }
    # With TLS, the REST API needs a port of its own.
    proxy: { http: { port: 8080 } }
    mq: { type: woodpecker }
    grpc: { client: { keepAliveTimeout: 2000 } }
volumes: [{ name: tls, secret: { secretName: milvus-tls } }]
volumeMounts: [{ name: tls, mountPath: /tls, readOnly: true }]
