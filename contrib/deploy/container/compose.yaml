# Three tiers on one machine: a global hub, a regional hub and two local hubs.
#
#     export GOSSIP_KEY=$(openssl rand -base64 32) JWT_SECRET_KEY=$(openssl rand -base64 32)
#     docker compose --file contrib/deploy/container/compose.yaml up --detach
#     docker compose --file contrib/deploy/container/compose.yaml cp certificates:/ca/ca.pem .
#     export MPREG_CA_FILE=ca.pem MPREG_API=https://localhost:8080 MPREG_HUBS=127.0.0.1:8084
#
# The id of each node is its host name, so the nodes find each other by name. All ports use TLS.
name: mpreg

x-hub: &hub
  image: mpreg
  depends_on: {certificates: {condition: service_completed_successfully}}
  restart: on-failure
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]

x-environment: &environment
  GOSSIP_KEY: ${GOSSIP_KEY:?run openssl rand -base64 32}
  JWT_SECRET_KEY: ${JWT_SECRET_KEY:?run openssl rand -base64 32}
  MPREG_REGION: us-east

configs:
  hub:
    file: hub.yaml

volumes:
  ca:
  global-hub:
  regional-hub:
  local-hub-1:
  local-hub-2:

services:
  # It runs before the hubs, and gives each new one a certificate. No hub sees the key of the CA.
  certificates:
    image: mpreg
    user: "0"
    network_mode: none
    healthcheck: {disable: true}
    entrypoint: [sh, -ec]
    command:
      - |
        test -f /ca/ca.pem || mpreg tls ca create --federation planet --dir /ca
        for volume in /hubs/*; do
          hub=$${volume##*/} tls=$$volume/tls
          test -f $$tls/node.pem && continue
          rm -rf $$tls
          mpreg tls cert create --node $$hub --hub-tier $${hub%%-*} --host 127.0.0.1 --days 3650 --dir /ca --out $$tls
          cp /ca/ca.pem $$tls
          chown -R 900 $$volume
          mv $$tls/$$hub.key $$tls/node.key
          mv $$tls/$$hub.pem $$tls/node.pem
        done
    volumes:
      - ca:/ca
      - global-hub:/hubs/global-hub
      - regional-hub:/hubs/regional-hub
      - local-hub-1:/hubs/local-hub-1
      - local-hub-2:/hubs/local-hub-2

  global-hub:
    <<: *hub
    hostname: global-hub
    environment: {<<: *environment, MPREG_NODE_ID: global-hub, MPREG_HUB_TIER: global}
    configs: [{source: hub, target: /etc/mpreg/hub.yaml}]
    volumes: ["global-hub:/var/lib/mpreg"]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9090:9090"]

  regional-hub:
    <<: *hub
    hostname: regional-hub
    environment: {<<: *environment, MPREG_NODE_ID: regional-hub, MPREG_HUB_TIER: regional, MPREG_PARENT_HUB: global-hub}
    configs: [{source: hub, target: /etc/mpreg/hub.yaml}]
    volumes: ["regional-hub:/var/lib/mpreg"]

  local-hub-1:
    <<: *hub
    hostname: local-hub-1
    environment: {<<: *environment, MPREG_NODE_ID: local-hub-1, MPREG_HUB_TIER: local, MPREG_PARENT_HUB: regional-hub}
    configs: [{source: hub, target: /etc/mpreg/hub.yaml}]
    volumes: ["local-hub-1:/var/lib/mpreg"]
    ports: ["127.0.0.1:8084:8084"]

  local-hub-2:
    <<: *hub
    hostname: local-hub-2
    environment: {<<: *environment, MPREG_NODE_ID: local-hub-2, MPREG_HUB_TIER: local, MPREG_PARENT_HUB: regional-hub}
    configs: [{source: hub, target: /etc/mpreg/hub.yaml}]
    volumes: ["local-hub-2:/var/lib/mpreg"]
    ports: ["127.0.0.1:8085:8084"]
