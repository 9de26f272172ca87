{{- /* Makes the CA and the certificates that the namespace does not have yet, and repeats the others unchanged. */ -}}
{{- if and .Values.tls.enabled (not .Values.tls.memberSecret) -}}
{{- $name := include "quorate.name" . -}}
{{- $tls := .Values.tls -}}
{{- $ca := dict -}}
{{- /* `helm template` sees no Secrets, and makes other ones each time. They must not replace those in use. */ -}}
{{- $isBlind := empty (lookup "v1" "Secret" .Release.Namespace "") -}}
{{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name) -}}
{{- $ca = buildCustomCert (index .data "tls.crt") (index .data "tls.key") -}}
{{- else -}}
{{- $ca = genCA (printf "%s-ca" $name) (int ($tls.caDays | default 36500)) -}}
{{- end -}}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-ca
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # Like the volumes, it outlives the release.
    helm.sh/resource-policy: keep
{{- if $isBlind }}
immutable: true
{{- end }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}

{{- /* The wildcard also covers members that come later. */ -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list "localhost" $name $service -}}
{{- range list (printf "%s.svc" $service) (printf "*.%s" (include "quorate.domain" .)) -}}
{{- $hosts = concat $hosts (list . (printf "%s.%s" . $tls.clusterDomain)) -}}
{{- end -}}
{{- /* No user in `auth.users` can have a name with a space. */ -}}
{{- $holders := dict "member" (dict "name" "quorate member" "hosts" (concat $hosts $tls.extraNames) "addresses" (list "127.0.0.1")) -}}
{{- $_ := set $holders "root" (dict "name" "root" "hosts" list "addresses" list) -}}
{{- range $user, $prefixes := .Values.auth.users -}}
{{- if $prefixes -}}
{{- $_ := set $holders (printf "user-%s" $user) (dict "name" $user "hosts" list "addresses" list) -}}
{{- end -}}
{{- end -}}

{{- range $suffix, $holder := $holders }}
{{- /* A certificate is issued again if its CA or its names have changed. */ -}}
{{- $checksum := list $ca.Cert $holder | toJson | sha256sum -}}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $name $suffix) -}}
{{- $data := $secret.data -}}
{{- if ne (dig "metadata" "annotations" "checksum/request" "" $secret) $checksum -}}
{{- $issued := genSignedCert $holder.name $holder.addresses $holder.hosts (int $tls.days) $ca -}}
{{- $data = dict "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) "ca.crt" (b64enc $ca.Cert) -}}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    checksum/request: {{ quote $checksum }}
{{- if $isBlind }}
immutable: true
{{- end }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
