# For Roost's chart, after values.yaml: TLS on all connections with Roost.
tls: { existingSecret: roost-tls }
config:
  milvus: { proxy_http_port: 8080 }
