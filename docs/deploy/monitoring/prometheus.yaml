# Prometheus configuration for a cluster. Fill in the addresses of your nodes, or use service discovery. /metrics is at
# `admin_listen` if that is set, otherwise at `listen` for private addresses, and needs no key. If that port uses TLS,
# add `scheme: https`, and use host names that the certificate covers. By default, nodes accept only local connections:
# set `admin_listen` to an address that Prometheus can reach.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: orbweb # the alerts select the nodes by this job name
    static_configs:
      - targets: ["n1:8000", "n2:8000", "n3:8000"]
        # For a second cluster, add another list of targets with a different `cluster` label.
        labels: { cluster: chat }
