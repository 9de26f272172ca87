# A soak of the simulator on many machines. Each pod of the first job plays one shard of the seeds. The second job waits for
# their results, prints the summary, and writes the page. docs/ci.md has the commands.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-soak
spec:
  # Pods on all machines write to it.
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 2Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quorate-soak
spec:
  completionMode: Indexed
  # The number of shards. SHARDS below must be equal to it.
  completions: 8
  parallelism: 8
  # A shard that has failed does not stop the others.
  backoffLimitPerIndex: 3
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
      # A seed that has failed (1) would fail again, and so would a wrong option (2).
      - action: FailIndex
        onExitCodes:
          operator: In
          values: [1, 2]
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
      containers:
        - name: shard
          image: quorate-sim:0.5.0
          env:
            - name: SHARDS
              value: "8"
          # Kubernetes sets JOB_COMPLETION_INDEX.
          command: [quorate-sim, soak, --seeds=20000, --shard=$(JOB_COMPLETION_INDEX)/$(SHARDS), --jobs=2, --reports=/results]
          resources:
            requests:
              cpu: "2"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: results
              mountPath: /results
      volumes:
        - name: results
          persistentVolumeClaim:
            claimName: quorate-soak
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quorate-soak-merge
spec:
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
      - action: FailJob
        onExitCodes:
          operator: In
          values: [1, 2]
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
      containers:
        - name: merge
          image: quorate-sim:0.5.0
          # A shard that has no result after 6 hours counts as missing.
          command: [quorate-sim, merge, /results, --wait=360, --reports=/results/all, --junit=/results/all/junit.xml]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: results
              mountPath: /results
      volumes:
        - name: results
          persistentVolumeClaim:
            claimName: quorate-soak
