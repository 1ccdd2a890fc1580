apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: meteora
  labels:
    app.kubernetes.io/name: meteora
spec:
  serviceName: meteora-peers
  # All pods start together, because the first one bootstraps the cluster only after all others have answered.
  podManagementPolicy: Parallel
  # upgrade.sh applies a new template by evicting one pod at a time. Before Kubernetes 1.37, the controller would
  # restart a pod while one with a lower ordinal is down, which could cause quorum loss.
  updateStrategy:
    type: OnDelete
    # Clears the defaults of `RollingUpdate` in an existing set. Kubernetes rejects them with `OnDelete`.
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
      # Service links would set METEORA_PORT and similar variables.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Time to transfer leadership and finish open requests.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Losing a machine with two nodes would cause quorum loss. A pod without a machine of its own stays pending.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: meteora
      # Pods spread over zones where possible.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: meteora
      containers:
        - name: meteora
          image: registry.invalid/meteora
          # meteora-0 is node 1. The loop adds all further pods to the list: otherwise the first three would bootstrap an
          # empty cluster after the loss of their volumes, although another pod has the data.
          command: ["/bin/sh", "-c"]
          args:
            - |
              for pod in $(seq 3 $((POD_COUNT - 1))); do
                METEORA_INITIAL_CLUSTER=$METEORA_INITIAL_CLUSTER,meteora-$pod.${METEORA_ADVERTISE_ADDRESS#*.}:7000
              done
              METEORA_ID=$((${POD_NAME##*-} + 1)) exec meteora start
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # kustomization.yaml sets this to its count.
            - name: POD_COUNT
              value: "3"
            - name: METEORA_ADVERTISE_ADDRESS
              value: $(POD_NAME).meteora-peers.$(POD_NAMESPACE).svc
            - name: METEORA_INITIAL_CLUSTER
              value: >-
                meteora-0.meteora-peers.$(POD_NAMESPACE).svc:7000,meteora-1.meteora-peers.$(POD_NAMESPACE).svc:7000,meteora-2.meteora-peers.$(POD_NAMESPACE).svc:7000
            # A pod whose volume is lost or corrupt replaces its old member.
            - name: METEORA_AUTO_REPLACE
              value: "true"
            # A wrong write can be undone for this long.
            - name: METEORA_HISTORY
              value: 24h
            # Probes and scrapers need no certificate on this port.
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
          # A node has ten minutes to find its peers, or to load a large state.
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
          # A pod is ready once it has caught up with the leader.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              # The service needs a moment to stop sending new clients here.
              exec:
                command: ["/bin/sh", "-c", "sleep 5"]
          resources:
            requests:
              cpu: "1"
              memory: 512Mi
            limits:
              # Above the worst case, in which clients reach all limits at once (docs/reference/limits.md).
              memory: 6Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/meteora
            - name: tmp
              mountPath: /tmp
      volumes:
        # Scratch space for commands in `kubectl exec`.
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # Enough for the default quota (docs/deployment/sizing.md). For an existing set, see "Change the size of the volumes"
            # in docs/deployment/kubernetes.md.
            storage: 25Gi
