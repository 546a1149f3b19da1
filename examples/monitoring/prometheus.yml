# A Prometheus configuration for one keepfs cluster whose hosts run with `--http HOST:7480`.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The rules and the dashboard take each job for one cluster. Its name must contain `keepfs`.
  - job_name: keepfs
    # If the hosts have an `http_certificate`:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/keepfs-ca.pem
    static_configs:
      # List all replicas, and the observers that you want to monitor.
      - targets:
          - web1.example.com:7480
          - web2.example.com:7480
          - web3.example.com:7480
