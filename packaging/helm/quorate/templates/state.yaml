{{- /*
The desired state. None of it is in the pods' template, because a StatefulSet updates no further pod while one is not ready.
`helm upgrade --reuse-values` from an older chart lacks the newer values.
*/ -}}
{{- $name := include "quorate.name" . -}}
{{- $members := splitList " " (include "quorate.memberNames" .) -}}
{{- $peers := list -}}
{{- range $members -}}
{{- $peers = append $peers (printf "%s=%s://%s.%s:2380" . (include "quorate.scheme" $) . (include "quorate.domain" $)) -}}
{{- end -}}
{{- $state := dict "members" $members "flags" (include "quorate.flags" . | fromJsonArray) -}}

{{- if .Values.auth.enabled -}}
{{- $users := dict -}}
{{- range $user, $prefixes := .Values.auth.users -}}
{{- if $prefixes }}{{ $_ := set $users $user $prefixes }}{{ end -}}
{{- end -}}
{{- $_ := set $state "users" $users -}}
{{- $_ := set $state "passwordDir" "/etc/quorate/passwords" -}}
{{- end -}}

{{- if (.Values.restore).enabled -}}
{{- $restore := dict "identity" "/etc/quorate/restore/identity" -}}
{{- with .Values.restore.url }}{{ $_ := set $restore "archive" . }}{{ end -}}
{{- with .Values.restore.snapshot }}{{ $_ := set $restore "snapshot" (printf "/var/lib/quorate-backup/%s" .) }}{{ end -}}
{{- if and .Values.restore.claim (not .Values.restore.snapshot) }}{{ $_ := set $restore "archive" "/var/lib/quorate-backup" }}{{ end -}}
{{- $flags := list -}}
{{- with .Values.restore.toTime }}{{ $flags = append $flags (printf "--to-time=%s" .) }}{{ end -}}
{{- with .Values.restore.series }}{{ $flags = append $flags (printf "--series=%v" .) }}{{ end -}}
{{- $_ := set $restore "flags" $flags -}}
{{- $_ := set $state "restore" $restore -}}
{{- end -}}

{{- with (.Values.continueFrom).member -}}
{{- $token := $.Values.continueFrom.token -}}
{{- $_ := set $state "continueFrom" (dict "member" . "token" (ternary $token (toJson $token) (kindIs "string" $token))) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  initial-cluster: {{ join "," $peers | quote }}
  desired-state.json: {{ toJson $state | quote }}
---
# The variables with which quoratectl logs in as root, such as in packaging/kubernetes/backup.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-client
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  ETCDCTL_DIAL_TIMEOUT: 10s
  {{- if .Values.tls.enabled }}
  ETCDCTL_CACERT: /etc/quorate/root/ca.crt
  ETCDCTL_CERT: /etc/quorate/root/tls.crt
  ETCDCTL_KEY: /etc/quorate/root/tls.key
  {{- end }}
  {{- if and .Values.auth.enabled (or (not .Values.tls.enabled) .Values.tls.passwordsOnly) }}
  ETCDCTL_USER: root
  {{- end }}
{{- range $suffix, $texts := dict "passwords" .Values.auth.passwords "restore" (pick (.Values.restore | default dict) "identity") }}
{{- if values ($texts | default dict) | compact }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  {{- range $key, $text := $texts }}
  {{ quote $key }}: {{ b64enc $text | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- if (.Values.serviceAccount).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Values.serviceAccount.name | default $name | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: {{ .Values.serviceAccount.annotations | default dict | toJson }}
{{- end }}
