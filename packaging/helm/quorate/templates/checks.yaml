{{- /* Refuses values that contradict each other, or the installed release. values.schema.json checks each value alone. */ -}}
{{- $tls := .Values.tls -}}
{{- $auth := .Values.auth -}}
{{- if and $auth.enabled (or (not $tls.enabled) $tls.passwordsOnly) (not $auth.passwordSecret) (not ($auth.passwords).root) -}}
{{- fail "auth.enabled needs tls.enabled with client certificates, or a password for root" -}}
{{- end -}}
{{- if and (or $auth.passwords $auth.passwordSecret $tls.passwordsOnly) (not $auth.enabled) -}}
{{- fail "passwords need auth.enabled: without it everybody has all rights" -}}
{{- end -}}
{{- if and $auth.passwords $auth.passwordSecret -}}
{{- fail "give auth.passwords or auth.passwordSecret, not both" -}}
{{- end -}}
{{- range $user, $_ := $auth.passwords -}}
{{- if not (or (eq $user "root") (hasKey $auth.users $user)) -}}
{{- fail (printf "auth.passwords has %q, who is not in auth.users" $user) -}}
{{- end -}}
{{- end -}}
{{- with .Values.restore -}}
{{- if and (or .url .claim .snapshot .toTime .series .identity) (not .enabled) -}}
{{- fail "the values under restore need restore.enabled" -}}
{{- else if and .enabled (not (or .url .claim $.Values.archive.url $.Values.archive.claim)) -}}
{{- fail "restore.enabled needs an archive, restore.url or restore.claim" -}}
{{- else if and .url .claim -}}
{{- fail "give restore.url or restore.claim, not both" -}}
{{- else if and .snapshot (or (not .claim) .toTime) -}}
{{- fail "restore.snapshot needs restore.claim, and has no restore.toTime" -}}
{{- end -}}
{{- end -}}
{{- with .Values.continueFrom -}}
{{- if and (or .member .token) (not (and .token (has .member (splitList " " (include "quorate.memberNames" $))))) -}}
{{- fail (printf "continueFrom needs a token, and one of these as its member: %s" (include "quorate.memberNames" $)) -}}
{{- end -}}
{{- end -}}
{{- if not (has (get (.Values.settings | default dict) "force-new-cluster" | toString) (list "" "false")) -}}
{{- fail "force-new-cluster in settings would make a cluster of each pod: use continueFrom (docs/kubernetes.md)" -}}
{{- end -}}
{{- if hasKey (.Values.settings | default dict) "auto-compaction-when-full" -}}
{{- fail "settings must not have auto-compaction-when-full: use the value compactWhenFull" -}}
{{- end -}}
{{- if and .Values.auth.users (not .Values.auth.enabled) -}}
{{- fail "auth.users needs auth.enabled: without it every certificate has all rights" -}}
{{- end -}}
{{- if hasKey .Values.auth.users "root" -}}
{{- fail "auth.users must not list root, who has all rights" -}}
{{- end -}}
{{- if ne (empty $tls.memberSecret) (empty $tls.rootSecret) -}}
{{- fail "give both tls.memberSecret and tls.rootSecret, or neither" -}}
{{- end -}}
{{- if and .Values.archive.url .Values.archive.claim -}}
{{- fail "give archive.url or archive.claim, not both" -}}
{{- end -}}
{{- range $flag, $_ := .Values.settings -}}
{{- if regexMatch "^(name|data-dir|auto-join.*|config-file|desired-state-file|archive|initial-cluster.*|(listen|advertise|initial-advertise)-(client|peer|metrics)-urls)$" $flag -}}
{{- fail (printf "settings must not have %s: the chart depends on its own value" $flag) -}}
{{- end -}}
{{- end -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .) -}}
{{- if ne (contains "=https://" (index .data "initial-cluster")) $tls.enabled -}}
{{- fail "tls.enabled cannot change, because the members know each other by their URLs: install another release" -}}
{{- end -}}
{{- end -}}
{{- if include "quorate.hasPolicies" . -}}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- fail "the chart's admission policies need Kubernetes 1.30: upgrade it, or set admissionPolicies=false (docs/kubernetes.md)" -}}
{{- end -}}
{{- /* Helm changes the StatefulSet before it creates the policy, so a new policy comes too late for the first pod of a rollout. */ -}}
{{- $isInForce := include "if this is forbidden, ask a cluster administrator or set admissionPolicies=false (docs/kubernetes.md)" . -}}
{{- if and .Release.IsUpgrade (not $isInForce) -}}
{{- $down := "" -}}
{{- range $name := splitList " " (include "quorate.memberNames" .) -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $name -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp)) -}}
{{- end -}}
{{- if not $isReady -}}
{{- $down = $name -}}
{{- else if $down -}}
{{- fail (printf "%s is not Ready, and this upgrade would restart %s before the policy for rollouts is in force: bring %s back first, if necessary with the installed chart" $down $name $down) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
