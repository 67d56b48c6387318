# Three nodes on one host without TLS, as an example. The data of each is a volume of its own.
# Passwords and messages cross the containers' network in clear text, which you must allow.
# compose.tls.yaml encrypts them.
#
#   export IGGY_NODE_INSECURE_NETWORK=true
#   export BIPLANE_SECRET=$(openssl rand -hex 32) BIPLANE_ROOT_PASSWORD=$(openssl rand -hex 16)
#   docker compose -f deploy/compose.yaml up --build --wait
#   docker compose -f deploy/compose.yaml exec node-0 biplane status
#
# Clients: 127.0.0.1:8090 to 8092. HTTP: 127.0.0.1:3000 to 3002, the cluster page at /.
x-node: &node
  # node-0 builds it. An image of that name in a registry is somebody else's.
  image: biplane
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  # So that `up --wait` returns when the cluster takes messages.
  healthcheck:
    test: ["CMD", "biplane-health", "serving"]
    interval: 5s
    timeout: 10s
    retries: 6
    start_period: 30m
  # Commands that are run in a container read the first variable too, and the BIPLANE_ ones.
  environment:
    IGGY_NODE_INSECURE_NETWORK: ${IGGY_NODE_INSECURE_NETWORK:?set it to true to allow clear text, or use compose.tls.yaml}
    IGGY_CLUSTER_AUTH_SHARED_SECRET: ${BIPLANE_SECRET:?a secret of at least 32 characters}
    IGGY_ROOT_USERNAME: iggy
    IGGY_ROOT_PASSWORD: ${BIPLANE_ROOT_PASSWORD:?a password}
    BIPLANE_ADDRESS: 172.28.7.10:3000,172.28.7.11:3001,172.28.7.12:3002
    BIPLANE_USERNAME: iggy
    BIPLANE_PASSWORD: ${BIPLANE_ROOT_PASSWORD}
  configs:
    - source: cluster
      target: /etc/biplane/cluster.toml

services:
  node-0:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["--replica-id", "0", "--config", "/etc/biplane/cluster.toml"]
    volumes: ["data-0:/var/lib/biplane"]
    ports: ["127.0.0.1:8090:8090", "127.0.0.1:3000:3000"]
    networks: { plane: { ipv4_address: 172.28.7.10 } }
  node-1:
    <<: *node
    command: ["--replica-id", "1", "--config", "/etc/biplane/cluster.toml"]
    volumes: ["data-1:/var/lib/biplane"]
    ports: ["127.0.0.1:8091:8091", "127.0.0.1:3001:3001"]
    networks: { plane: { ipv4_address: 172.28.7.11 } }
  node-2:
    <<: *node
    command: ["--replica-id", "2", "--config", "/etc/biplane/cluster.toml"]
    volumes: ["data-2:/var/lib/biplane"]
    ports: ["127.0.0.1:8092:8092", "127.0.0.1:3002:3002"]
    networks: { plane: { ipv4_address: 172.28.7.12 } }

volumes:
  data-0: {}
  data-1: {}
  data-2: {}

networks:
  plane:
    ipam:
      config: [{ subnet: 172.28.7.0/24 }]

configs:
  cluster:
    content: |
      [websocket]
      enabled = false

      [quic]
      enabled = false

      [cluster]
      enabled = true
      name = "example"
      # Two empty nodes must not take a lost disk for a first boot.
      first_boot_waits_for_all_nodes = true

      [cluster.auth]
      enabled = true

      # Replicas talk by `ip`; clients outside of the network are told `advertised_address`.
      [[cluster.nodes]]
      name = "node-0"
      replica_id = 0
      ip = "172.28.7.10"
      advertised_address = "127.0.0.1"
      ports = { tcp = 8090, http = 3000, tcp_replica = 9090 }

      [[cluster.nodes]]
      name = "node-1"
      replica_id = 1
      ip = "172.28.7.11"
      advertised_address = "127.0.0.1"
      ports = { tcp = 8091, http = 3001, tcp_replica = 9090 }

      [[cluster.nodes]]
      name = "node-2"
      replica_id = 2
      ip = "172.28.7.12"
      advertised_address = "127.0.0.1"
      ports = { tcp = 8092, http = 3002, tcp_replica = 9090 }
