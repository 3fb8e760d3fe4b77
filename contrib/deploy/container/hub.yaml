# The configuration that all nodes in containers share. What differs comes from the environment: MPREG_NODE_ID,
# MPREG_HUB_TIER, MPREG_REGION, MPREG_PARENT_HUB.
node:
  data_dir: /var/lib/mpreg

federation:
  name: planet

network:
  listen_host: 0.0.0.0

security:
  gossip_keys: ["${GOSSIP_KEY}"]
  tls_enabled: true
  cert_file: /var/lib/mpreg/tls/node.pem
  key_file: /var/lib/mpreg/tls/node.key
  ca_file: /var/lib/mpreg/tls/ca.pem
  authentication:
    method: jwt
    secret_key: "${JWT_SECRET_KEY}"
