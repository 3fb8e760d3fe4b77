---
mpreg_base_config:
  node:
    data_dir: /var/lib/mpreg
  federation:
    name: "{{ mpreg_federation }}"
    peers: "{{ mpreg_peers }}"
  network:
    listen_host: 0.0.0.0
  security:
    gossip_keys: ["${GOSSIP_KEY}"]
    tls_enabled: true # the node's environment file names its certificate and its key
    ca_file: /etc/mpreg/tls/ca.pem
    authentication:
      method: jwt
      secret_key: "${JWT_SECRET_KEY}"

mpreg_config: "{{ mpreg_base_config | combine(mpreg_settings or {}, recursive=True) }}"

# The node's HTTP API, as seen from its own machine.
mpreg_api_host: >-
  {{ '127.0.0.1' if mpreg_config.network.listen_host in ['0.0.0.0', '::'] else mpreg_config.network.listen_host }}
mpreg_api_scheme: >-
  {{ 'https' if mpreg_config.security.tls_enabled and mpreg_api_host not in ['127.0.0.1', '::1'] else 'http' }}
mpreg_api: >-
  {{ mpreg_api_scheme }}://{{ '[%s]' % mpreg_api_host if ':' in mpreg_api_host else mpreg_api_host
  }}:{{ mpreg_config.network.listen_port | default(8080) }}
mpreg_python_check: >-
  import sys; sys.version_info >= (3, 14)
  or sys.exit(f"expected Python 3.14 or newer, got {sys.version.split()[0]}: install it, and set mpreg_python")
