# One node of Roost and two processes of Milvus in place of a standalone Milvus. They use its folders and its network.
# docs/migration.md has the steps, and shows how to write .env and milvus.env.
name: roost-standalone

x-common: &common
  restart: unless-stopped
  env_file: milvus.env

x-data: &data
  { type: bind, source: ../volumes/milvus, target: /var/lib/milvus, bind: { create_host_path: false } }

x-settings: &settings
  type: bind
  source: ../user.yaml
  target: /milvus/configs/user.yaml
  read_only: true
  bind: { create_host_path: false }

x-milvus: &milvus
  <<: *common
  image: milvusdb/milvus:${MILVUS_VERSION:?set it in .env}
  # Before the import, these services would start a new WAL among the files of the old one.
  profiles: [imported]
  security_opt: ["seccomp:unconfined"]
  volumes: [*data, *settings]
  # With a local store, Milvus 2.6 keeps scalar and text indexes below this folder, which all processes must share.
  working_dir: /var/lib/milvus/data
  depends_on:
    roost: { condition: service_healthy }
  environment:
    MILVUSCONF: /milvus/configs
    ETCD_USE_EMBED: "false"
    ETCD_ENDPOINTS: roost:19530
    ETCD_AUTH_ENABLED: "true"
    ETCD_AUTH_USERNAME: root
    ETCD_AUTH_PASSWORD: ${MILVUS_PASSWORD}
    COMMON_SECURITY_AUTHORIZATIONENABLED: ${AUTHORIZATION:-true}
    # Allows a WAL on the local disk, which is safe with one streaming node.
    WOODPECKER_STORAGE_FORCELOCALSTORAGE: "true"
    # The query node serves channels and sealed segments.
    MILVUS_SERVER_LABEL_STANDALONE: "1"

services:
  roost:
    <<: *common
    image: roost:0.6.0
    pull_policy: never # it comes from docker load
    hostname: roost
    # Roost writes backups among Milvus' files, and deletes the unused ones. Milvus 2.6 runs as root, and 3.0 does not.
    user: ${MILVUS_OWNER:-0:0}
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 30s
    volumes: ["../volumes/roost:/var/lib/roost", *data, *settings]
    # Clients come here, because a proxy lacks some of Roost's checks. Until the import, the standalone has the port.
    ports: ["${CLIENT_PORT:-127.0.0.1:}:19530"]
    healthcheck:
      test: [CMD, wget, -q, -Y, "off", -O, /dev/null, "http://127.0.0.1:9091/readyz"]
      interval: 5s
      start_period: 2m
    environment:
      ROOST_CLUSTER_JOIN: roost
      ROOST_CLUSTER_SECRET: ${CLUSTER_SECRET:?set it in .env}
      # The subnet of the network `milvus`. Docker takes its first ones from this range.
      ROOST_CLUSTER_TRUSTED_NETWORKS: ${MILVUS_NETWORK:-172.16.0.0/12}
      ROOST_MILVUS_PASSWORD: ${MILVUS_PASSWORD:?set it in .env}
      ROOST_MILVUS_CONFIG_DIR: /milvus/configs
      ROOST_SECURITY_AUTHORIZATION_ENABLED: ${AUTHORIZATION:-true}
      # It replaces the password that Milvus publishes for root. One that you have chosen stays.
      ROOST_SECURITY_DEFAULT_ROOT_PASSWORD: ${ROOT_PASSWORD:?set it in .env}
      # Milvus' processes may connect in cleartext, or with TLS if their settings have a certificate.
      ROOST_TLS_CLIENT_MODE: allow
      ROOST_TLS_INTERNAL_MODE: allow
      ROOST_TLS_HTTP_MODE: "off"
      ROOST_BACKUP_URL: store
      ROOST_BACKUP_SCHEDULE: 6h

  milvus:
    <<: *milvus
    command: milvus run mixture -proxy -querynode -streamingnode
    # Milvus' management routes need no password.
    ports: ["127.0.0.1:9091:9091"]

  # A `mixture` process that includes the data node would not start a WAL client.
  datanode: { <<: *milvus, command: milvus run datanode }

  # Until the import, these two services replace a standalone with embedded etcd, which cannot finish a WAL switch.
  etcd:
    profiles: [embedded]
    restart: unless-stopped
    container_name: milvus-etcd
    image: quay.io/coreos/etcd:v3.5.23 # the version inside Milvus 2.6.20
    command: >-
      etcd --data-dir /var/lib/milvus/etcd
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379
      --quota-backend-bytes 4294967296 --auto-compaction-mode revision --auto-compaction-retention 1000
    volumes: [*data]

  standalone:
    <<: *milvus
    profiles: [embedded]
    container_name: milvus-standalone
    command: milvus run standalone
    ports: ["19530:19530", "127.0.0.1:9091:9091"]
    depends_on: [etcd]
    environment: { MILVUSCONF: /milvus/configs, ETCD_USE_EMBED: "false", ETCD_ENDPOINTS: "etcd:2379" }

networks:
  default: { name: milvus, external: true }
