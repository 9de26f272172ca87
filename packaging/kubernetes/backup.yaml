# Saves a snapshot of the cluster in cluster.yaml each hour, checks it, and removes those that are older than a week. If the
# volume is too small for a week, the oldest go earlier. A week needs 260 times the size of a snapshot.
# The last snapshot from before each bootstrap, restore or forced start stays as last-*.snapshot until you remove it.
# It also fits a release of the Helm chart whose Service is named quorate. docs/kubernetes.md explains how to restore one.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 32Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile:
              type: RuntimeDefault
          # These run one after the other. If one fails, the next ones do not run. So snapshots are removed for their age only
          # if there is a new one.
          initContainers:
            - name: make-room
              image: busybox:1.37
              # The database may have grown. So this frees a quarter of the volume, and twice the size of the newest snapshot.
              # The newest one always stays.
              command:
                - sh
                - -euc
                - |
                  cd /backup
                  rm -f ./*.db.part
                  newest=$(ls -t | grep '\.db$' | head -n 1)
                  for oldest in $(ls -tr | grep '\.db$' | grep -vxF "$newest"); do
                    set -- $(stat -f -c '%a %b %S' .) $(stat -c %s "$newest")
                    if [ $(($1 * 4)) -ge "$2" ] && [ $(($1 * $3)) -ge $(($4 * 2)) ]; then break; fi
                    echo "The volume is nearly full: removing $oldest"
                    rm "$oldest"
                  done
              securityContext: &restricted
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts: &backup
                - name: backup
                  mountPath: /backup
            - name: save
              image: quorate:0.5.0
              # The name of the pod contains the time.
              command: [quoratectl, --endpoints=quorate:2379, snapshot, save, --keep-last, /backup/$(NAME).db]
              env: &name
                - name: NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.name
                # If the chart has auth.passwordSecret, name that Secret here.
                - name: ETCDCTL_PASSWORD
                  valueFrom:
                    secretKeyRef: {name: quorate-passwords, key: root, optional: true}
              # The chart's settings for TLS and for the login.
              envFrom:
                - configMapRef: {name: quorate-client, optional: true}
              securityContext: *restricted
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: root, mountPath: /etc/quorate/root, readOnly: true}
            - name: check
              image: quorate:0.5.0
              command: [quorateutl, snapshot, status, /backup/$(NAME).db, --write-out=table]
              env: *name
              securityContext: *restricted
              volumeMounts: *backup
          containers:
            - name: remove-old
              image: busybox:1.37
              command: [find, /backup, -maxdepth, "1", -name, "*.db", -mtime, "+7", -exec, rm, "{}", +]
              securityContext: *restricted
              volumeMounts: *backup
          volumes:
            - name: backup
              persistentVolumeClaim:
                claimName: quorate-backup
            - name: root
              secret: {secretName: quorate-root, optional: true}
