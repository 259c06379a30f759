# Example Prometheus configuration for a Meridian cluster. Copy it and list your own nodes. Give every target the labels `cluster`,
# `zone` and `node`, because the rules in alerts.yml use them.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: meridian
    # Nodes that use TLS require a client certificate of the cluster. Create one with: kv certs user prometheus --monitor
    # Without TLS, remove `scheme` and `tls_config`.
    scheme: https
    tls_config:
      ca_file: certs/ca.crt
      cert_file: certs/prometheus.crt
      key_file: certs/prometheus.key
    static_configs:
      - targets: ["n1.example:7402"]
        labels: { cluster: demo, zone: us-east, node: n1 }
      - targets: ["n2.example:7402"]
        labels: { cluster: demo, zone: eu-west, node: n2 }
      - targets: ["n3.example:7402"]
        labels: { cluster: demo, zone: ap-south, node: n3 }
