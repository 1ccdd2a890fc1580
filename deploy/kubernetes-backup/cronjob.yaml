# These objects must not have the name label of the nodes: the services and the disruption budget select by it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: meteora-backups
  labels:
    app.kubernetes.io/name: meteora-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 50Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: meteora-backup
  labels:
    app.kubernetes.io/name: meteora-backup
spec:
  schedule: "15 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/name: meteora-backup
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
            - name: backup
              image: registry.invalid/meteora
              workingDir: /backups
              command: ["/bin/sh", "-ec"]
              # Delete expired backups first, so that a full volume recovers. Keep the newest valid backup, or all of
              # them if none is valid.
              args:
                - |
                  tls=/etc/meteora/tls
                  if [ -f $tls/ca.crt ]; then
                    export METEORA_CACERT=$tls/ca.crt METEORA_CERT=$tls/tls.crt METEORA_KEY=$tls/tls.key
                  fi
                  rm -f meteora-*.unverified*
                  for kept in $(find . -maxdepth 1 -name "meteora-*Z.backup" | sort -r); do
                    meteora backup --quiet --verify "$kept" > /dev/null || continue
                    find . -maxdepth 1 -name "meteora-*.backup*" -mtime "+${KEEP_DAYS:-14}" ! -path "$kept" -delete
                    break
                  done
                  name=meteora-$(date -u +%Y%m%dT%H%M%SZ)
                  meteora backup --quiet "$name.unverified"
                  meteora backup --quiet --verify "$name.unverified"
                  mv "$name.unverified" "$name.backup"
                  sync .
              env:
                - name: POD_NAMESPACE
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.namespace
                - name: METEORA_ENDPOINTS
                  value: meteora.$(POD_NAMESPACE).svc:5000
              # KEEP_DAYS; with auth enabled, METEORA_USER and METEORA_PASSWORD.
              envFrom:
                - secretRef:
                    name: meteora-backup
                    optional: true
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  memory: 512Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: backups
                  mountPath: /backups
                - name: tls
                  mountPath: /etc/meteora/tls
                  readOnly: true
                - name: tmp
                  mountPath: /tmp
          volumes:
            - name: tmp
              emptyDir: {}
            - name: backups
              persistentVolumeClaim:
                claimName: meteora-backups
            - name: tls
              secret:
                secretName: meteora-tls
                optional: true
                defaultMode: 0440
