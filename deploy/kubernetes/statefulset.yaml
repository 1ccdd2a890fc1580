apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meteora
  labels:
    app.kubernetes.io/name: meteora
spec:
  serviceName: meteora-peers
  replicas: 3
  # All at once: the first one founds the cluster only once it has heard from all others that they are in none.
  podManagementPolicy: Parallel
  # Pods get a new template by upgrade.sh, which evicts them one after another. Before Kubernetes 1.37 the controller
  # itself would restart a pod while one of a lower number is down, and so could take away the majority.
  updateStrategy:
    type: OnDelete
    # Removes what a StatefulSet with `RollingUpdate` has here, which `kubectl apply` would keep and then reject.
    rollingUpdate: null
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: meteora
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meteora
    spec:
      # Or the service `meteora` would set METEORA_PORT and the like.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # To hand leadership over, and to answer what was begun.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Two nodes on one machine would be lost together, and with them the majority. A pod that finds no machine of its own
      # stays pending.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: meteora
      # Zones are spread over as far as there are any.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meteora
      containers:
        - name: meteora
          image: meteorakvs/meteora
          # meteora-0 is node 1: ids begin at 1.
          command: ["/bin/sh", "-c"]
          args: ['METEORA_ID=$((${POD_NAME##*-} + 1)) exec meteora start']
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: METEORA_ADVERTISE_ADDRESS
              value: $(POD_NAME).meteora-peers.$(POD_NAMESPACE).svc
            # Those that begin the cluster; who comes later (replicas: 5) joins by them, so this stays as it is.
            - name: METEORA_INITIAL_CLUSTER
              value: >-
                meteora-0.meteora-peers.$(POD_NAMESPACE).svc:7000,meteora-1.meteora-peers.$(POD_NAMESPACE).svc:7000,meteora-2.meteora-peers.$(POD_NAMESPACE).svc:7000
            # A pod whose volume is lost or damaged replaces its former self.
            - name: METEORA_AUTO_REPLACE
              value: "true"
            # For probes and scrapers, which show no certificate on the KV port.
            - name: METEORA_METRICS_ADDRESS
              value: 0.0.0.0:5080
            - name: METEORA_LOG_FORMAT
              value: json
          ports:
            - name: kv
              containerPort: 5000
            - name: raft
              containerPort: 7000
            - name: metrics
              containerPort: 5080
          # A node that waits for the others, or takes a large state in, is given ten minutes.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            failureThreshold: 120
          # A node answers no probe while its file system is frozen, as for a snapshot of the volume.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 9
          # Ready is who has applied all that was acknowledged when it was asked.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              # For the service to send nobody here any more.
              exec:
                command: ["/bin/sh", "-c", "sleep 5"]
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              # A node takes 4 GiB if its clients reach all limits at once (docs/limits.md).
              memory: 5Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/meteora
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
