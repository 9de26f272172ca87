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

{{/*
The number of pods. Helm 4 applies on the server, and cannot change a field that another program has set: it would change the
members and then fail at the StatefulSet. So if another program owns `replicas`, its number counts.
*/}}
{{- define "quorate.pods" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) -}}
{{- $isApplied := false -}}
{{- $isTaken := false -}}
{{- range dig "metadata" "managedFields" list $installed -}}
{{- $fields := dig "fieldsV1" "f:spec" dict . -}}
{{- if hasKey $fields "f:serviceName" -}}
{{- $isApplied = or $isApplied (eq .operation "Apply") -}}
{{- else if hasKey $fields "f:replicas" -}}
{{- $isTaken = true -}}
{{- end -}}
{{- end -}}
{{- if and $isApplied $isTaken }}{{ $installed.spec.replicas }}{{ else }}{{ int .Values.replicas }}{{ end -}}
{{- end -}}

{{/* The number of members. A cluster whose pods are all stopped still has members. */}}
{{- define "quorate.size" -}}
{{ include "quorate.pods" . | int | default (int .Values.replicas) }}
{{- end -}}

{{/* Empty without admission policies. `helm upgrade --reuse-values` from an older chart lacks the value. */}}
{{- define "quorate.hasPolicies" -}}
{{ if ne (toString .Values.admissionPolicies) "false" }}true{{ end }}
{{- end -}}

{{/* Empty until the policy for rollouts is installed. If Helm may not look, its error shows the name of this template. */}}
{{- define "if this is forbidden, ask a cluster administrator or set admissionPolicies=false (docs/kubernetes.md)" -}}
{{- $name := printf "%s.%s.rollout" (include "quorate.name" .) .Release.Namespace -}}
{{ if lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" $name }}true{{ end }}
{{- end -}}

{{/* The names of all members, separated by spaces. */}}
{{- define "quorate.memberNames" -}}
{{- range $number := until (int (include "quorate.size" .)) }}{{ if $number }} {{ end }}{{ include "quorate.name" $ }}-{{ $number }}{{ end -}}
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
