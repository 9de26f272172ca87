{{/* The name of the StatefulSet, with which all other names begin. */}}
{{- define "quorate.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name)) -}}
{{- if or (gt (len $name) 52) (contains "." $name) -}}
{{- fail (printf "%q cannot name a StatefulSet: choose a release name with at most 44 characters and no dot" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.members" -}}
{{ include "quorate.labels" . }}
app.kubernetes.io/component: member
{{- end -}}

{{/* The domain in which each member has its name. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end -}}

{{/* The names of all members, separated by spaces. */}}
{{- define "quorate.memberNames" -}}
{{- range $number := until (int .Values.replicas) }}{{ if $number }} {{ end }}{{ include "quorate.name" $ }}-{{ $number }}{{ end -}}
{{- end -}}

{{- define "quorate.rootSecret" -}}
{{ .Values.tls.rootSecret | default (printf "%s-root" (include "quorate.name" .)) }}
{{- end -}}

{{/* The flags that the members read at each start, as JSON. In the pods' template, a corrected flag would not reach pods that are not ready. */}}
{{- define "quorate.flags" -}}
{{- $flags := list -}}
{{- $archive := .Values.archive -}}
{{- if or $archive.url $archive.claim -}}
{{- $flags = append $flags (printf "--archive=%s" ($archive.url | default "/var/lib/quorate-archive")) -}}
{{- with $archive.recipients -}}
{{- $flags = append $flags (printf "--archive-recipients=%s" (join "," .)) -}}
{{- end -}}
{{- end -}}
{{- range $flag, $value := .Values.settings -}}
{{- /* JSON writes a large number without an exponent. */ -}}
{{- $flags = append $flags (printf "--%s=%s" $flag (ternary $value (toJson $value) (kindIs "string" $value))) -}}
{{- end -}}
{{- toJson $flags -}}
{{- end -}}
