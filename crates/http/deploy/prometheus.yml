rule_files:
  - alerts.yml

scrape_configs:
  - job_name: wallet
    scheme: https
    tls_config:
      ca_file: /etc/wallet/ca.pem
    authorization:
      # This file contains one token of a monitor, without a comment.
      credentials_file: /etc/wallet/monitors.txt
    static_configs:
      - targets: [a.example.com:8001, b.example.com:8001, c.example.com:8001]
