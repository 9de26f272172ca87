{{- $name := include "quorate.name" . -}}
{{- $domain := include "quorate.domain" . -}}
{{- $scheme := include "quorate.scheme" . -}}
{{- $archive := .Values.archive -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ include "quorate.pods" . }}
  # A cluster is bootstrapped only when all its members run. Updates still go from member to member (policies.yaml).
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenScaled: {{ .Values.storage.whenScaled }}
    whenDeleted: Retain
  selector:
    matchLabels: {{- include "quorate.members" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "quorate.members" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      # Other flags restart the members.
      annotations: {{ merge (dict "checksum/flags" (include "quorate.flags" . | sha256sum)) (.Values.podAnnotations | default dict) | toJson }}
    spec:
      automountServiceAccountToken: false
      {{- if or (.Values.serviceAccount).create (.Values.serviceAccount).name }}
      serviceAccountName: {{ .Values.serviceAccount.name | default $name | quote }}
      {{- end }}
      enableServiceLinks: false
      # A member that the quorum needs stays for up to 150 s.
      terminationGracePeriodSeconds: 180
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorate.members" . | nindent 20 }}
      {{- end }}
      containers:
        - name: quorate
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          env:
            - name: NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: ETCD_INITIAL_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: initial-cluster}
            {{- if ne (toString .Values.compactWhenFull) "false" }}
            - name: ETCD_AUTO_COMPACTION_WHEN_FULL
              value: "true"
            {{- end }}
            {{- if $archive.secret }}
            - name: AWS_SHARED_CREDENTIALS_FILE
              value: /etc/quorate/archive/credentials
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          command:
            - quorate
            - --auto-join
            - --desired-state-file=/etc/quorate/state/desired-state.json
            - --name=$(NAME)
            - --data-dir=/var/lib/quorate/member.etcd
            - --initial-cluster-token={{ $domain }}
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(NAME).{{ $domain }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(NAME).{{ $domain }}:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tls.enabled }}
            {{- range list "" "peer-" }}
            - --{{ . }}cert-file=/etc/quorate/tls/tls.crt
            - --{{ . }}key-file=/etc/quorate/tls/tls.key
            {{- if or . (not $.Values.tls.passwordsOnly) }}
            - --{{ . }}trusted-ca-file=/etc/quorate/tls/ca.crt
            - --{{ . }}client-cert-auth
            {{- end }}
            {{- end }}
            # Clients have the same CA, but only the members' certificate is valid for a member's name.
            - --peer-cert-allowed-hostname={{ $name }}-0.{{ $domain }}
            # The address of a new pod gets its name only after a while.
            - --peer-skip-client-san-verification
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Not /readyz: a member may wait for the others as long as it must.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tmp, mountPath: /tmp}
            {{- range list "state" "passwords" "restore" }}
            - {name: {{ . }}, mountPath: /etc/quorate/{{ . }}, readOnly: true}
            {{- end }}
            {{- if (.Values.restore).claim }}
            - {name: backup, mountPath: /var/lib/quorate-backup, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            - {name: root, mountPath: /etc/quorate/root, readOnly: true}
            {{- end }}
            {{- if $archive.secret }}
            - {name: archive-keys, mountPath: /etc/quorate/archive, readOnly: true}
            {{- end }}
            {{- if $archive.claim }}
            - {name: archive, mountPath: /var/lib/quorate-archive}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: state
          configMap: {name: {{ $name }}}
        - name: passwords
          secret: {secretName: {{ .Values.auth.passwordSecret | default (printf "%s-passwords" $name) | quote }}, optional: {{ empty .Values.auth.passwordSecret }}}
        - name: restore
          secret: {secretName: {{ $name }}-restore, optional: true}
        {{- with (.Values.restore).claim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: root
          secret: {secretName: {{ include "quorate.rootSecret" . | quote }}, optional: true}
        - name: tls
          secret: {secretName: {{ .Values.tls.memberSecret | default (printf "%s-member" $name) | quote }}}
        {{- end }}
        {{- with $archive.secret }}
        - name: archive-keys
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- with $archive.claim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
---
# A drained node waits until the member of another node is back.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  # Counted in members, because a member without a pod still counts for the quorum.
  minAvailable: {{ sub (include "quorate.size" .) 1 }}
  selector:
    matchLabels: {{- include "quorate.members" . | nindent 6 }}
