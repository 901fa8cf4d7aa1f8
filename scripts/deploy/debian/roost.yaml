# This file and the three files of secrets are the same on all nodes.
# /usr/share/doc/roost/manual has the next steps in install.md, and all settings in reference/settings.md.
cluster:
  # The names or addresses of all nodes, such as [roost-1, roost-2, roost-3]. For a single node, list only this machine.
  join: []
  # The addresses of Milvus' processes, such as [10.0.1.0/24]. Their password works only from there.
  trusted_networks: []
  secret_file: /etc/roost/secret

listen:
  client: 0.0.0.0:19530
  internal: 0.0.0.0:22125
  peer: 0.0.0.0:23125
  http: 127.0.0.1:9091

security:
  authorization_enabled: true
  default_root_password_file: /etc/roost/root-password

# The nodes use TLS between them, with keys from their secret. security.md turns it on for clients and Milvus.
tls:
  client: { mode: off }
  internal: { mode: off }
  http: { mode: off }

etcd:
  enabled: true

milvus:
  password_file: /etc/roost/milvus-password

# Backups are written under the prefix roost_backups, below the object store's root path.
backup:
  url: store
  schedule: 6h

# As in the section minio of Milvus.
object_storage:
  address: localhost:9000
  bucket: a-bucket
  root_path: files
  access_key_id: minioadmin
  secret_access_key: minioadmin
