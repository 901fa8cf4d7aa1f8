# For Roost's chart, after values.yaml: TLS on all connections with Roost.
tls: { existingSecret: roost-tls }
config:
  milvus: { proxy_http_port: 8080 }
  # Milvus' certificate is from the same CA. `roostctl cert create` gives this name only to nodes.
  tls: { peer: { allowed_names: [roost-node] } }
