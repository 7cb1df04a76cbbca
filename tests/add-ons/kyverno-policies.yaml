# Policies for the namespaces with the label policies=enforced. kyverno.sh replaces ROUND.
apiVersion: policies.kyverno.io/v1
kind: ValidatingPolicy
metadata: {name: require-app}
spec:
  validationActions: [Deny]
  # Without a controller to generate rules for, only the pods are checked.
  autogen: {podControllers: {controllers: []}}
  matchConstraints:
    namespaceSelector: {matchLabels: {policies: enforced}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  validations:
    - expression: has(object.metadata.labels) && 'app' in object.metadata.labels
      message: round ROUND requires the label app
---
apiVersion: policies.kyverno.io/v1
kind: MutatingPolicy
metadata: {name: set-round}
spec:
  autogen: {podControllers: {controllers: []}}
  matchConstraints:
    namespaceSelector: {matchLabels: {policies: enforced}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  mutations:
    # This patch type reads the merge keys from the OpenAPI documents.
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          Object{spec: Object.spec{containers: object.spec.containers.map(container, Object.spec.containers{
            name: container.name, env: [Object.spec.containers.env{name: "INJECTED", value: "round-ROUND"}]})}}
---
apiVersion: policies.kyverno.io/v1
kind: GeneratingPolicy
metadata: {name: defaults-ROUND}
spec:
  evaluation: {synchronize: {enabled: true}, generateExisting: {enabled: true}}
  matchConstraints:
    objectSelector: {matchLabels: {policies: enforced}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [namespaces]}
  generate:
    - expression: >-
        generator.Apply(object.metadata.name, [{"apiVersion": dyn("v1"), "kind": dyn("ConfigMap"),
          "metadata": dyn({"name": "defaults-ROUND"}), "data": dyn({"owner": string(object.metadata.name)})}])
---
# The older kind of policy has an engine of its own. Its webhook covers all namespaces, so it checks a rare kind.
apiVersion: kyverno.io/v1
kind: ClusterPolicy
metadata: {name: require-owner}
spec:
  rules:
    - name: owner
      match: {any: [{resources: {kinds: [PriorityClass], names: [guarded-*]}}]}
      validate:
        failureAction: Enforce
        message: round ROUND requires a description
        pattern: {description: "?*"}
  background: false
---
apiVersion: policies.kyverno.io/v1
kind: DeletingPolicy
metadata: {name: expired}
spec:
  schedule: "* * * * *"
  matchConstraints:
    namespaceSelector: {matchLabels: {policies: enforced}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: ["*"], resources: [configmaps]}
  conditions:
    - {name: expired, expression: "object.metadata.name == 'expired'"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kyverno:delete-config-maps
  labels: {rbac.kyverno.io/aggregate-to-cleanup-controller: "true"}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get, list, watch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kyverno:read-priority-classes
  labels: {rbac.kyverno.io/aggregate-to-reports-controller: "true"}
rules:
  - {apiGroups: [scheduling.k8s.io], resources: [priorityclasses], verbs: [get, list, watch]}
