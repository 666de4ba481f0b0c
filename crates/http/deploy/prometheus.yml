global:
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: wallet
    # Grafana assumes this interval. With the default of one minute, the dashboard shows no rates.
    scrape_interval: 15s
    scheme: https
    tls_config:
      ca_file: /etc/wallet/ca.pem
    authorization:
      # This file contains one token of a monitor, without a comment.
      credentials_file: /etc/wallet/monitors.txt
    static_configs:
      - targets: [a.example.com:8001, b.example.com:8001, c.example.com:8001]
