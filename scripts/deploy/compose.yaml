# Three nodes of Roost, Milvus' four processes and MinIO on one machine. docs/install.md shows how to write .env.
name: roost

x-roost: &roost
  image: roost:0.6.0
  pull_policy: never # it comes from docker load
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, wget, -q, -Y, "off", -O, /dev/null, "http://127.0.0.1:9091/readyz"]
    interval: 5s
    start_period: 2m
  environment:
    ROOST_CLUSTER_JOIN: roost-1,roost-2,roost-3
    ROOST_CLUSTER_SECRET: ${CLUSTER_SECRET:?set it in .env}
    ROOST_CLUSTER_TRUSTED_NETWORKS: &containers 172.29.53.128/25
    ROOST_MILVUS_PASSWORD: ${MILVUS_PASSWORD:?set it in .env}
    ROOST_SECURITY_AUTHORIZATION_ENABLED: "true"
    ROOST_SECURITY_DEFAULT_ROOT_PASSWORD: ${ROOT_PASSWORD:?set it in .env}
    # The nodes use TLS between them, with keys from their secret. docs/security.md turns it on for the others.
    ROOST_TLS_CLIENT_MODE: "off"
    ROOST_TLS_INTERNAL_MODE: "off"
    ROOST_TLS_HTTP_MODE: "off"
    ROOST_BACKUP_URL: store
    ROOST_BACKUP_SCHEDULE: 6h
    ROOST_OBJECT_STORAGE_ADDRESS: minio:9000
    ROOST_OBJECT_STORAGE_SECRET_ACCESS_KEY: ${MINIO_PASSWORD:?set it in .env}

x-milvus: &milvus
  image: milvusdb/milvus:v2.6.20
  restart: unless-stopped
  security_opt: ["seccomp:unconfined"]
  depends_on:
    roost-1: { condition: service_healthy }
    roost-2: { condition: service_healthy }
    roost-3: { condition: service_healthy }
    minio: { condition: service_started }
  environment:
    ETCD_ENDPOINTS: roost-1:19530,roost-2:19530,roost-3:19530
    ETCD_AUTH_ENABLED: "true"
    ETCD_AUTH_USERNAME: root
    ETCD_AUTH_PASSWORD: ${MILVUS_PASSWORD}
    COMMON_SECURITY_AUTHORIZATIONENABLED: "true"
    MINIO_ADDRESS: minio:9000
    MINIO_SECRET_ACCESS_KEY: ${MINIO_PASSWORD}
    MQ_TYPE: woodpecker
    GRPC_CLIENT_KEEPALIVETIMEOUT: "2000"

services:
  # A node's name is its host name. After losing its volume, the node replaces the old member with that name.
  roost-1: { <<: *roost, hostname: roost-1, volumes: ["roost-1:/var/lib/roost"], ports: ["19530:19530"] }
  roost-2: { <<: *roost, hostname: roost-2, volumes: ["roost-2:/var/lib/roost"], ports: ["19540:19530"] }
  roost-3: { <<: *roost, hostname: roost-3, volumes: ["roost-3:/var/lib/roost"], ports: ["19550:19530"] }

  streamingnode: { <<: *milvus, command: milvus run streamingnode }
  querynode: { <<: *milvus, command: milvus run querynode }
  datanode: { <<: *milvus, command: milvus run datanode }
  proxy: { <<: *milvus, command: milvus run proxy }

  minio:
    image: milvusdb/minio:RELEASE.2024-12-18T13-15-44Z
    restart: unless-stopped
    command: server /data
    volumes: ["minio:/data"]
    environment:
      MINIO_ROOT_USER: minioadmin
      MINIO_ROOT_PASSWORD: ${MINIO_PASSWORD}

networks:
  default:
    ipam:
      # Calls from the host come from the gateway, which is outside the trusted range.
      config: [{ subnet: 172.29.53.0/24, gateway: 172.29.53.1, ip_range: *containers }]

volumes: { roost-1: {}, roost-2: {}, roost-3: {}, minio: {} }
