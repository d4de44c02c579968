# Scrapes programs with quorlock's metrics, and `quorlock exporter`. Replace the targets by yours.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# Start an Alertmanager with alertmanager.yml. The compose testbed has none, so its alerts show only in Prometheus.
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  # Give the exporter of each set of nodes and key prefix its own job_name, or its own label `namespace`. Otherwise
  # scheduled jobs of one name share an alert.
  - job_name: quorlock-exporter
    static_configs:
      - targets: ["127.0.0.1:9654"]
  - job_name: workers
    static_configs:
      - targets: ["127.0.0.1:9000"]
