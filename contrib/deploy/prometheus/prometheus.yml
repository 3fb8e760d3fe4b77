# Prometheus for a federation. Correct the targets: the metrics port of every node.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: mpreg
    # With security.authentication: a token of the role `viewer`.
    # authorization: {credentials_file: /etc/prometheus/mpreg-token}
    # Or let a node list them: http_sd_configs: [{url: "http://global-hub:8080/api/prometheus/nodes"}]
    static_configs:
      - targets: ["global-hub:9090", "eu-hub:9090", "eu-1:9090"]
