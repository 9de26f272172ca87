# Three members in the current namespace:
#
#   kubectl apply --filename cluster.yaml
#
# Clients use http://quorate:2379. `make image` builds the image; push it to your registry, and name it below.
#
# Change `--initial-cluster-state` to `existing` once the cluster serves. Then a member that has lost its volume can join
# again (docs/membership.md, "Replace a failed member"): remove it, add it again, and delete its claim and its pod.
# The chart in packaging/helm needs none of these steps.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: &labels
    app.kubernetes.io/name: quorate
spec:
  selector: *labels
  ports:
    - name: client
      port: 2379
---
# Gives each member a name of its own, such as quorate-0.quorate-members.default.svc.
apiVersion: v1
kind: Service
metadata:
  name: quorate-members
  labels: &labels
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  # A member is ready when it has reached a majority. So the members must find each other before.
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - name: client
      port: 2379
    - name: peer
      port: 2380
    - name: metrics
      port: 2381
---
# Two of three members must run. So a drained node has to wait until the member of another node is back.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
# A rollout does not ask that budget, and ignores pods with lower ordinals that are down. This policy makes it wait for them.
# It needs Kubernetes 1.30 and a cluster administrator. All namespaces share it, so keep it while any of them has these members.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quorate-rollout
spec:
  matchConstraints:
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: quorate
      matchExpressions:
        - {key: statefulset.kubernetes.io/pod-name, operator: Exists}
        # A release of the chart has its own policy.
        - {key: app.kubernetes.io/instance, operator: DoesNotExist}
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
  name: quorate-rollout
spec:
  policyName: quorate-rollout
  validationActions: [Deny]
  paramRef:
    parameterNotFoundAction: Allow
    selector:
      matchLabels:
        app.kubernetes.io/name: quorate
      matchExpressions:
        - {key: statefulset.kubernetes.io/pod-name, operator: Exists}
        - {key: app.kubernetes.io/instance, operator: DoesNotExist}
---
# Whatever reaches the port 2380 can change all data. So only members may. This needs a network plugin with policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels: &labels
      app.kubernetes.io/name: quorate
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 2379
        - port: 2381
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels: *labels
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: &labels
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate-members
  replicas: 3
  # The first member waits for a second one, so they must start together. Updates still go from member to member.
  podManagementPolicy: Parallel
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: *labels
      automountServiceAccountToken: false
      # Variables such as QUORATE_PORT would be of no use.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: quorate
          image: quorate:0.5.0
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: MEMBERS
              value: quorate-members.$(NAMESPACE).svc
          command:
            - quorate
            - --name=$(NAME)
            - --data-dir=/var/lib/quorate/member.etcd
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(NAME).$(MEMBERS):2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(NAME).$(MEMBERS):2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --initial-cluster=quorate-0=http://quorate-0.$(MEMBERS):2380,quorate-1=http://quorate-1.$(MEMBERS):2380,quorate-2=http://quorate-2.$(MEMBERS):2380
            - --initial-cluster-token=quorate
            - --initial-cluster-state=new
            - --auto-compaction-retention=1h
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          startupProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 3
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
