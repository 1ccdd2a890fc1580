# kubectl apply -k deploy/kubernetes-archive (docs/archive.md), in the namespace of deploy/kubernetes or kubernetes-tls.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/part-of: meteora
images:
  - name: meteorakvs/meteora
    newTag: latest
resources:
  - deployment.yaml
