{{- /* Rules that the API server enforces, so they also hold during a rollout, for `helm rollback` and for `helm template`. */ -}}
{{- if include "quorate.hasPolicies" . -}}
{{- $name := include "quorate.name" . -}}
{{- $prefix := printf "%s.%s" $name .Release.Namespace -}}
# With podManagementPolicy Parallel, a rollout ignores pods with lower ordinals that are down, and no rollout asks the PodDisruptionBudget.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    objectSelector:
      matchLabels: {{- include "quorate.members" . | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  matchConditions:
    # kubectl and the garbage collector name a propagation policy. The controller does not, whichever user it runs as.
    - name: statefulset-controller
      expression: >-
        !has(request.options.propagationPolicy) && (!request.userInfo.username.startsWith('system:') ||
        request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager'])
  # The rule is checked once for each member's pod, which is `params`. The controller itself waits for higher ordinals.
  paramKind: {apiVersion: v1, kind: Pod}
  variables:
    - name: ordinals
      expression: "[dyn(oldObject), dyn(params)].map(pod, int(pod.metadata.name.substring(pod.metadata.name.lastIndexOf('-') + 1)))"
    - name: ready
      expression: >-
        [dyn(oldObject), dyn(params)].map(pod, !has(pod.metadata.deletionTimestamp) && has(pod.status.conditions) &&
        pod.status.conditions.exists(each, each.type == 'Ready' && each.status == 'True'))
  validations:
    - expression: "!variables.ready[0] || variables.ready[1] || variables.ordinals[0] < variables.ordinals[1]"
      messageExpression: >-
        oldObject.metadata.name + ' stays until ' + params.metadata.name + ' is Ready. If that pod needs the new template, delete it'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  policyName: {{ $prefix }}.rollout
  validationActions: [Deny]
  paramRef:
    parameterNotFoundAction: Allow
    selector:
      matchLabels: {{- include "quorate.members" . | nindent 8 }}
---
# `kubectl scale` would change the pods and not the members, and would take the field `replicas` away from Helm 4.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.scale
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets/scale], resourceNames: [{{ quote $name }}], operations: [UPDATE]}
  validations:
    - expression: object.spec == oldObject.spec
      message: each member of {{ $name }} needs its pod. Change the number of both with `helm upgrade --set replicas=N`
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.scale
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  policyName: {{ $prefix }}.scale
  validationActions: [Deny]
{{- end }}
