# Prometheus for the three hosts of docs/deploy/three-hosts.md. Use one job for each cluster.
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
      # The control plane, the host service, two storage nodes, the router and the first instance on each host. Further
      # instances are at 7503, 7505 and so on. With the files in deploy/etc, there is no host service, the instance is
      # at 7420 and the router at 7430.
      - targets: [10.0.0.1:7300, 10.0.0.1:7310, 10.0.0.1:7411, 10.0.0.1:7412, 10.0.0.1:7500, 10.0.0.1:7501]
      - targets: [10.0.0.2:7300, 10.0.0.2:7310, 10.0.0.2:7411, 10.0.0.2:7412, 10.0.0.2:7500, 10.0.0.2:7501]
      - targets: [10.0.0.3:7300, 10.0.0.3:7310, 10.0.0.3:7411, 10.0.0.3:7412, 10.0.0.3:7500, 10.0.0.3:7501]
