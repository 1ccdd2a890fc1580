# The pods must not have the name label of the nodes: the services and the disruption budget select by it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: meteora-archive
  labels:
    app.kubernetes.io/name: meteora-archive
spec:
  # One archiver writes, and the other stands by.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: meteora-archive
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meteora-archive
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meteora-archive
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: archive
          image: registry.invalid/meteora
          command: ["/bin/sh", "-ec"]
          args:
            - |
              tls=/etc/meteora/tls
              if [ -f $tls/ca.crt ]; then
                export METEORA_CACERT=$tls/ca.crt METEORA_CERT=$tls/tls.crt METEORA_KEY=$tls/tls.key
              fi
              exec meteora archive "$LOCATION" --keep "${KEEP:-14d}" --metrics-address "$METRICS_ADDRESS"
          env:
            - name: METRICS_ADDRESS
              value: 0.0.0.0:5090
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: METEORA_ENDPOINTS
              value: meteora.$(POD_NAMESPACE).svc:5000
          # LOCATION, KEEP and the bucket's variables; with auth enabled, METEORA_USER and METEORA_PASSWORD.
          envFrom:
            - secretRef:
                name: meteora-archive
          ports:
            - name: metrics
              containerPort: 5090
          resources:
            requests:
              cpu: 100m
              memory: 192Mi
            limits:
              # One revision may have 256 MiB of events, which are in memory several times.
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tls
              mountPath: /etc/meteora/tls
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        # Scratch space for commands in `kubectl exec`, such as `meteora get --from-archive`.
        - name: tmp
          emptyDir: {}
        - name: tls
          secret:
            secretName: meteora-tls
            optional: true
            defaultMode: 0440
