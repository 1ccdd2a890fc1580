# One task on the volume of a stopped node. volumes.sh sets the claim, and the task with its options as `args`.
# The pod must not have the name label of the nodes: the services and the disruption budget select by it.
apiVersion: batch/v1
kind: Job
metadata:
  name: meteora-restore
  labels:
    app.kubernetes.io/name: meteora-restore
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: meteora-restore
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: restore
          image: registry.invalid/meteora
          workingDir: /var/lib/meteora
          command:
            - /bin/sh
            - -ec
            - |
              # This folder keeps the node from bootstrapping an empty cluster, even if the task fails.
              [ "$0" = inspect ] || aside=$(mktemp -d ".before-$(date -u +%Y%m%dT%H%M%SZ)-XXX")
              # Copies or moves the node's files there.
              keep() {
                find . -maxdepth 1 ! -name ".*" ! -name lost+found -exec "$@" -t "$aside" {} +
                sync -f .
                echo "The old data is in $aside."
              }
              # The old data stays in place until the restore has succeeded.
              restore() {
                rm -rf .restoring
                meteora restore --quiet -i 1 -d .restoring \
                  --advertise-address "meteora-0.meteora-peers.$POD_NAMESPACE.svc" "$@" > /tmp/result
                grep -v "Start it with" /tmp/result
                test -e .restoring/identity
                keep mv
                mv .restoring/* .
                rmdir .restoring
                sync -f .
              }
              case $0 in
                inspect)
                  echo no | meteora recover --force-new-cluster 2>&1 |
                    grep -Ev 'becomes a new cluster|^- (Node|The|Only) |nothing was changed|stays open' |
                    sed -e 's/ Entries that only.*//' \
                      -e '/is the only member/s/.*/- It is a cluster of one. Name it only if you have begun to recover it./'
                  ;;
                recover)
                  plan=$(echo no | meteora recover --force-new-cluster 2>&1) || true
                  case $plan in
                    *"is the only member"*) exit 0 ;; # An interrupted run has recovered it.
                    *"An earlier run was interrupted"*) ;;
                    *"Its log ends"*)
                      # A partial copy would fill the volume.
                      trap 'rm -rf "$aside"' EXIT
                      keep cp -a
                      trap - EXIT
                      ;;
                    *) echo "$plan"; exit 1 ;;
                  esac
                  meteora recover --force-new-cluster --yes "$@"
                  ;;
                restore) restore --from-archive "${LOCATION:?the secret meteora-archive must set it}" "$@" ;;
                restore-file)
                  [ -f "/backups/$1" ] || { echo "Name one of these backups:"; ls /backups | grep '\.backup$'; exit 1; }
                  file=/backups/$1
                  shift
                  restore "$file" "$@"
                  ;;
                set-aside) keep mv ;;
              esac
          args: [inspect]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          envFrom:
            - secretRef:
                name: meteora-archive
                optional: true
          resources:
            requests:
              cpu: 100m
              memory: 512Mi
            limits:
              memory: 6Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/meteora
            - name: backups
              mountPath: /backups
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-meteora-0
        # Only restore-file gets the claim meteora-backups here, because a cluster may have none.
        - name: backups
          emptyDir: {}
        - name: tmp
          emptyDir: {}
