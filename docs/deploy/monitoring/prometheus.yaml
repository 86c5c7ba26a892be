# Prometheus for a cluster: change the addresses to those of your nodes, or let your platform find them. /metrics is at
# `admin_listen` if you have set it, else at `listen`. Needs no key. If the nodes speak TLS there, add `scheme: https`, and
# use names that their certificate has. By default, nodes answer only on their own machine: set `admin_listen` to an
# address that Prometheus reaches.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: orbweb # the alerts know the nodes by this name
    static_configs:
      - targets: ["n1:8000", "n2:8000", "n3:8000"]
        # For a second cluster, add another list of targets with a name of its own.
        labels: { cluster: chat }
