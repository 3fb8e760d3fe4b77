# `mpreg init` writes this file with your hubs, in federation/operator. Otherwise, correct the URLs, and create a client
# certificate with the role `viewer`. Or keep only `ca_file` in tls_config, and add a token of that role beside each:
# authorization: {credentials_file: /etc/prometheus/mpreg-token}
# Prometheus needs these files beside this one: alerts.yml, ca.pem, prometheus.pem and prometheus.key.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: mpreg
    scheme: https
    honor_labels: true
    tls_config: &tls {ca_file: ca.pem, cert_file: prometheus.pem, key_file: prometheus.key}
    # Each global hub lists all nodes. Prometheus keeps the last list of a hub that is down.
    # So if a hub is gone for good, replace its line and reload Prometheus.
    http_sd_configs:
      - {url: "https://us-global:8080/api/prometheus/nodes", refresh_interval: 15s, tls_config: *tls}
      - {url: "https://eu-global:8080/api/prometheus/nodes", refresh_interval: 15s, tls_config: *tls}
      - {url: "https://ap-global:8080/api/prometheus/nodes", refresh_interval: 15s, tls_config: *tls}
    # Hubs learn of a node's tags at different times. Prometheus would scrape it once for each set of labels.
    relabel_configs:
      - {action: labeldrop, regex: "(tag|meta)_.*"}
