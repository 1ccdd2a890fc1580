# One node may be down at a time. The budget limits only evictions, such as those of `kubectl drain` and upgrade.sh.
# `kubectl delete pod` and the StatefulSet's controller ignore it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: meteora
  labels:
    app.kubernetes.io/name: meteora
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: meteora
