# Three nodes on one host: docker compose -f deploy/compose/compose.yaml up --detach (docs/deployment.md).
# The first time they form a cluster by themselves; their data survives `down`, and `down --volumes` deletes it.
# Whether they are healthy is asked as the image says: of /readyz.
name: meteora

x-node: &node
  image: ${METEORA_IMAGE:-meteorakvs/meteora:latest}
  build: ../..
  # Until somebody stops it: a member that was removed by `meteora leave` would join anew, so it is stopped before.
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    # RocksDB keeps a file open for each table, and each client is a connection.
    nofile: 65536

x-environment: &environment
  METEORA_INITIAL_CLUSTER: meteora-1:7000,meteora-2:7000,meteora-3:7000
  # A node whose volume is lost or damaged replaces its former self.
  METEORA_AUTO_REPLACE: "true"

# The KV ports are those of this host only: nothing protects them yet. The Raft ports stay within the network.
services:
  meteora-1:
    <<: *node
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

volumes:
  data-1:
  data-2:
  data-3:
