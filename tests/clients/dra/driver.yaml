# The driver of main.go as vendors deploy theirs. scripts/soak.d/dra replaces BUILT and CDI_DIRECTORY.
apiVersion: v1
kind: ServiceAccount
metadata: {name: driver}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: driver}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get]}
- {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get]}
- {apiGroups: [resource.k8s.io], resources: [resourceclaims/status], verbs: [update]}
- {apiGroups: [resource.k8s.io], resources: [resourceclaims/driver], resourceNames: [dra.soak], verbs: ["associated-node:update"]}
- {apiGroups: [resource.k8s.io], resources: [resourceslices], verbs: [get, list, watch, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: driver}
subjects: [{kind: ServiceAccount, name: driver, namespace: default}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: driver}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: driver}
spec:
  selector: {matchLabels: {app: driver}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata: {labels: {app: driver}}
    spec:
      serviceAccountName: driver
      nodeSelector: {gpu: "true"}
      containers:
      - name: driver
        image: shoal.local/toolbox:latest
        imagePullPolicy: Never
        command: [/built/dra]
        securityContext: {runAsUser: 0}
        env:
        - {name: VERSION, value: first}
        - {name: HANG, value: /built/hang}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        volumeMounts:
        - {name: built, mountPath: /built}
        - {name: cdi, mountPath: /var/run/cdi}
        - {name: plugins, mountPath: /var/lib/kubelet/plugins}
        - {name: registry, mountPath: /var/lib/kubelet/plugins_registry}
      volumes:
      - {name: built, hostPath: {path: BUILT}}
      - {name: cdi, hostPath: {path: CDI_DIRECTORY}}
      - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins}}
      - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {selectors: [{cel: {expression: 'device.driver == "dra.soak"'}}]}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: gpu}
spec: {spec: {devices: {requests: [{name: gpu, exactly: {deviceClassName: gpu}}]}}}
