# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: meteora
  labels:
    app.kubernetes.io/name: meteora
spec:
  selector:
    app.kubernetes.io/name: meteora
  ports:
    - name: kv
      port: 5000
      targetPort: kv
      appProtocol: grpc
---
# A DNS name for each pod, ready or not: pods must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: meteora-peers
  labels:
    app.kubernetes.io/name: meteora
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: meteora
  ports:
    - name: kv
      port: 5000
      targetPort: kv
    - name: raft
      port: 7000
      targetPort: raft
    - name: metrics
      port: 5080
      targetPort: metrics
