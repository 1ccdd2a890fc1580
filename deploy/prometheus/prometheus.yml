# Scrapes each node's KV port. With TLS, add `scheme: https` and a `tls_config`, or scrape each node's
# --metrics-address, which needs neither.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: meteora
    static_configs:
      - targets: ["127.0.0.1:5001", "127.0.0.1:5002", "127.0.0.1:5003"]
  # With `meteora archive --metrics-address 127.0.0.1:5090`:
  # - job_name: meteora-archive
  #   static_configs:
  #     - targets: ["127.0.0.1:5090"]
