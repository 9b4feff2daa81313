# Prometheus for the three hosts of docs/deployment.md. Use one job for each cluster.
global:
  scrape_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: sixfold
    scheme: https
    # From `sixfold cert issue operator/prometheus`.
    tls_config:
      ca_file: /etc/prometheus/operator-prometheus/ca.crt
      cert_file: /etc/prometheus/operator-prometheus/tls.crt
      key_file: /etc/prometheus/operator-prometheus/tls.key
    static_configs:
      # The control plane, two storage nodes, an instance and a router on each host.
      - targets: [10.0.0.1:7300, 10.0.0.1:7411, 10.0.0.1:7412, 10.0.0.1:7420, 10.0.0.1:7430]
      - targets: [10.0.0.2:7300, 10.0.0.2:7411, 10.0.0.2:7412, 10.0.0.2:7420, 10.0.0.2:7430]
      - targets: [10.0.0.3:7300, 10.0.0.3:7411, 10.0.0.3:7412, 10.0.0.3:7420, 10.0.0.3:7430]
