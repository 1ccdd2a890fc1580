# The tests add this to deploy/kubernetes-image, so that five nodes fit on one slow machine.
patches:
  - target:
      kind: Deployment
    patch: |
      - {op: replace, path: /spec/replicas, value: 1}
  - target:
      kind: StatefulSet
    patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: meteora
      spec:
        template:
          spec:
            affinity: null
            containers:
              - name: meteora
                env:
                  - {name: METEORA_HEARTBEAT_SECONDS, value: "1"}
                  - {name: METEORA_ELECTION_TIMEOUT_SECONDS, value: "5"}
                  - {name: METEORA_REQUEST_TIMEOUT_SECONDS, value: "10"}
                startupProbe: {timeoutSeconds: 30}
                livenessProbe: {periodSeconds: 60, timeoutSeconds: 30}
                readinessProbe: {timeoutSeconds: 30}
                resources:
                  requests: {cpu: 50m}
