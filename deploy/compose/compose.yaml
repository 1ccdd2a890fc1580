# Three or five nodes on one host, and an archiver (docs/deployment/docker.md). Put settings in .env in this folder.
# The data survives `down`. `down --volumes` deletes it, and the backups, too.
name: meteora

x-container: &container
  image: ${METEORA_IMAGE:-meteorakvs/meteora:latest}
  # On the public registry, that name belongs to another project.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    # RocksDB keeps a file open for each table, and each client is a connection.
    nofile: 65536

x-node: &node
  <<: *container
  # Stop a node before `meteora leave`, or it restarts and joins again.
  restart: unless-stopped
  stop_grace_period: 30s

x-environment: &environment
  # The list names all nodes. Otherwise the first three would bootstrap an empty cluster after losing their volumes.
  METEORA_INITIAL_CLUSTER: meteora-1:7000,meteora-2:7000,meteora-3:7000${METEORA_FIVE_NODES:+,meteora-4:7000,meteora-5:7000}
  # A node whose volume is lost or corrupt replaces its old instance.
  METEORA_AUTO_REPLACE: "true"
  METEORA_HISTORY: 24h

x-client: &client
  <<: *container
  environment:
    METEORA_ENDPOINTS: meteora-1:5000,meteora-2:5000,meteora-3:5000
  # For a password, or the keys of a bucket.
  env_file: [{path: client.env, required: false}]
  # A new volume gets the owner of the image's directory: here, user 10001.
  volumes: ["backups:/var/lib/meteora"]
  working_dir: /var/lib/meteora
  tmpfs: [/tmp]
  # The image's check is for nodes.
  healthcheck: {disable: true}

# The KV ports have no authentication, so they are published only to this host. The Raft ports are not published.
services:
  meteora-1:
    <<: *node
    # Only one service builds, because parallel builds of one tag can fail.
    build: ../..
    environment:
      <<: *environment
      METEORA_ID: "1"
      METEORA_ADVERTISE_ADDRESS: meteora-1
    ports: ["127.0.0.1:5001:5000"]
    volumes: ["data-1:/var/lib/meteora"]

  meteora-2:
    <<: *node
    environment:
      <<: *environment
      METEORA_ID: "2"
      METEORA_ADVERTISE_ADDRESS: meteora-2
    ports: ["127.0.0.1:5002:5000"]
    volumes: ["data-2:/var/lib/meteora"]

  meteora-3:
    <<: *node
    environment:
      <<: *environment
      METEORA_ID: "3"
      METEORA_ADVERTISE_ADDRESS: meteora-3
    ports: ["127.0.0.1:5003:5000"]
    volumes: ["data-3:/var/lib/meteora"]

  meteora-4:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      METEORA_ID: "4"
      METEORA_ADVERTISE_ADDRESS: meteora-4
    ports: ["127.0.0.1:5004:5000"]
    volumes: ["data-4:/var/lib/meteora"]

  meteora-5:
    <<: *node
    profiles: [five]
    environment:
      <<: *environment
      METEORA_ID: "5"
      METEORA_ADVERTISE_ADDRESS: meteora-5
    ports: ["127.0.0.1:5005:5000"]
    volumes: ["data-5:/var/lib/meteora"]

  archiver:
    <<: *client
    profiles: [archive]
    command: [archive, "${METEORA_ARCHIVE:-archive}", --keep, "${METEORA_KEEP:-14d}", --metrics-address, "0.0.0.0:5090"]
    # `up --wait` rejects a service whose check is disabled. This one shows only that the archiver has started.
    healthcheck: {test: [CMD, bash, -c, ": < /dev/tcp/127.0.0.1/5090"], interval: 30s, timeout: 30s}
    restart: unless-stopped

  # Any command: docker compose run --rm cli status
  cli:
    <<: *client
    profiles: [tools]
    command: [status]

  # `meteora restore` with the volume of node 1, for volumes.sh.
  restore:
    <<: *client
    profiles: [tools]
    entrypoint: [meteora, restore, --id, "1", --advertise-address, meteora-1, -d, /var/lib/meteora/.restoring]
    volumes: ["data-1:/var/lib/meteora", "backups:/backups:ro"]
    working_dir: /backups

volumes:
  data-1:
  data-2:
  data-3:
  data-4:
  data-5:
  backups:
