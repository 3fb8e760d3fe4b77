# The configuration that all pods share. What differs comes from the environment.
node:
  data_dir: /var/lib/mpreg

federation:
  name: planet
  peers: # a pod is found by its name in the service `mpreg`
    global-hub-0: global-hub-0.mpreg
    regional-hub-0: regional-hub-0.mpreg

network:
  listen_host: 0.0.0.0

security:
  gossip_keys: ["${GOSSIP_KEY}"]
  tls_enabled: true
  cert_file: /run/tls/node.pem
  key_file: /run/tls/node.key
  ca_file: /run/tls/ca.pem
  authentication:
    method: jwt
    secret_key: "${JWT_SECRET_KEY}"
