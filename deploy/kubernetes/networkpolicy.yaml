# Only nodes reach the Raft port. Only the namespace `monitoring` and the kubelet's probes reach the metrics port.
# A network plugin without support for policies ignores this file.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: meteora
  labels:
    app.kubernetes.io/name: meteora
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: meteora
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: kv
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: meteora
      ports:
        - port: raft
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: metrics
