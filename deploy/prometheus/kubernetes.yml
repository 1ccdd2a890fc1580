# Like prometheus.yml, for a Prometheus on Kubernetes. It must run in the namespace `monitoring`, which the NetworkPolicy
# admits, and be allowed to list and watch the pods of the namespace `meteora`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: meteora
    kubernetes_sd_configs:
      - role: pod
        namespaces:
          names: [meteora]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: (meteora|meteora-archive);metrics
        action: keep
      # The rules need these two job names.
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name]
        target_label: job
      # A pod keeps its name across restarts, but not its address.
      - source_labels: [__meta_kubernetes_pod_name]
        target_label: instance
