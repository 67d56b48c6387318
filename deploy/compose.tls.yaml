# Three nodes on one host with TLS on every port, from the folders of `biplane init`. The image's
# user 10001 must own them.
#
#   biplane init 172.28.7.10 172.28.7.11 172.28.7.12 --out deploy/cluster
#   sudo chown -R 10001 deploy/cluster/172.*
#   docker compose -f deploy/compose.tls.yaml up --build --wait
#   docker compose -f deploy/compose.tls.yaml exec node-0 biplane status --cert-file /etc/biplane/ca.pem
#
# Clients: 172.28.7.10:8090, from a Linux host or the network biplane-tls_plane. HTTPS:
# 127.0.0.1:3000 to 3002, the cluster page at /. deploy/cluster/client has the CA and root's password.

# Not the project of compose.yaml, whose volumes belong to another cluster.
name: biplane-tls

x-folder: &folder
  type: bind
  target: /etc/biplane
  read_only: true
  bind: { create_host_path: false }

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
  # The BIPLANE_ variables are for commands that are run in a container. They ask for the password.
  environment:
    IGGY_CONFIG_PATH: /etc/biplane/cluster.toml
    IGGY_ENV_PATH: /etc/biplane/secrets.env
    BIPLANE_ADDRESS: https://172.28.7.10:3000,https://172.28.7.11:3000,https://172.28.7.12:3000
    BIPLANE_USERNAME: iggy

services:
  node-0:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["--replica-id", "0"]
    volumes:
      - data-0:/var/lib/biplane
      - { <<: *folder, source: ./cluster/172.28.7.10 }
    ports: ["127.0.0.1:3000:3000"]
    networks: { plane: { ipv4_address: 172.28.7.10 } }
  node-1:
    <<: *node
    command: ["--replica-id", "1"]
    volumes:
      - data-1:/var/lib/biplane
      - { <<: *folder, source: ./cluster/172.28.7.11 }
    ports: ["127.0.0.1:3001:3000"]
    networks: { plane: { ipv4_address: 172.28.7.11 } }
  node-2:
    <<: *node
    command: ["--replica-id", "2"]
    volumes:
      - data-2:/var/lib/biplane
      - { <<: *folder, source: ./cluster/172.28.7.12 }
    ports: ["127.0.0.1:3002:3000"]
    networks: { plane: { ipv4_address: 172.28.7.12 } }

volumes:
  data-0: {}
  data-1: {}
  data-2: {}

networks:
  plane:
    ipam:
      config: [{ subnet: 172.28.7.0/24 }]
