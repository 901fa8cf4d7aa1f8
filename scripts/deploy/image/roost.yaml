# Add settings by variables, as compose.yaml does, or mount a file in place of this one.
listen: { client: "0.0.0.0:19530", internal: "0.0.0.0:22125", peer: "0.0.0.0:23125", http: "0.0.0.0:9091" }
etcd: { enabled: true }
