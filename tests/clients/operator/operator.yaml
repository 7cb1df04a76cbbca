# The operator of this folder. scripts/soak.d/operators replaces the CA bundles and creates the Secret.
apiVersion: v1
kind: Namespace
metadata:
  name: upstreams
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: upstreams.soak.example.com}
spec:
  group: soak.example.com
  scope: Namespaced
  names: {plural: upstreams, kind: Upstream}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {caBundle: CA_BUNDLE, service: {namespace: upstreams, name: upstream-operator, path: /convert}}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {address: {type: string}, scheme: {type: string}}}
            status: {type: object, properties: {observedGeneration: {type: integer}}}
    - name: v2
      served: true
      storage: false
      subresources: {status: {}}
      selectableFields: [{jsonPath: .spec.host}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {host: {type: string}, port: {type: integer}, scheme: {type: string}}}
            status: {type: object, properties: {observedGeneration: {type: integer}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: upstream-operator}
webhooks:
  - name: default.soak.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig:
      caBundle: CA_BUNDLE
      service: {namespace: upstreams, name: upstream-operator, path: /mutate-soak-example-com-v1-upstream}
    rules: [{apiGroups: [soak.example.com], apiVersions: [v1], resources: [upstreams], operations: [CREATE, UPDATE]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: upstream-operator}
webhooks:
  - name: validate.soak.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig:
      caBundle: CA_BUNDLE
      service: {namespace: upstreams, name: upstream-operator, path: /validate-soak-example-com-v1-upstream}
    rules: [{apiGroups: [soak.example.com], apiVersions: [v1], resources: [upstreams], operations: [CREATE, UPDATE, DELETE]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: upstream-operator}
rules:
  - apiGroups: ["", soak.example.com, coordination.k8s.io]
    resources: [configmaps, events, leases, upstreams, upstreams/status]
    verbs: [get, list, watch, create, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: upstream-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: upstream-operator}
subjects: [{kind: ServiceAccount, namespace: upstreams, name: default}]
---
apiVersion: v1
kind: Service
metadata: {name: upstream-operator, namespace: upstreams}
spec:
  selector: {app: upstream-operator}
  ports: [{port: 443, targetPort: 9443}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: upstream-operator, namespace: upstreams}
spec:
  selector: {matchLabels: {app: upstream-operator}}
  template:
    metadata: {labels: {app: upstream-operator}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: operator
          image: operator:soak
          command: [/operator]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          readinessProbe: {tcpSocket: {port: 9443}, periodSeconds: 1}
          volumeMounts: [{name: webhook, mountPath: /tmp/k8s-webhook-server/serving-certs}]
      volumes: [{name: webhook, secret: {secretName: webhook}}]
