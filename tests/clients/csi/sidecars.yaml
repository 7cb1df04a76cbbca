# The usual sidecars around a driver whose socket is where drivers put it.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.test}
spec: {podInfoOnMount: true, fsGroupPolicy: File, requiresRepublish: true, volumeLifecycleModes: [Persistent, Ephemeral]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: csi}
provisioner: csi.test
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: Secret
metadata: {name: publish}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: csi}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: csi}
rules:
- {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events, persistentvolumes, persistentvolumeclaims, persistentvolumeclaims/status], verbs: ["*"]}
- {apiGroups: [storage.k8s.io], resources: ["*"], verbs: [get, list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: csi}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: csi}
subjects: [{kind: ServiceAccount, name: csi, namespace: default}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: controller}
spec:
  selector: {matchLabels: {csi: controller}}
  template:
    metadata: {labels: {csi: controller}}
    spec:
      serviceAccountName: csi
      terminationGracePeriodSeconds: 1
      nodeSelector: {controller: here}
      volumes: [{name: socket, hostPath: {path: /var/lib/kubelet/plugins/test, type: DirectoryOrCreate}}]
      containers:
      - {name: provisioner, image: "csi:soak", command: [csi-provisioner, --csi-address=/csi/csi.sock], volumeMounts: &socket [{name: socket, mountPath: /csi}]}
      - {name: attacher, image: "csi:soak", command: [csi-attacher, --csi-address=/csi/csi.sock], volumeMounts: *socket}
      - {name: resizer, image: "csi:soak", command: [csi-resizer, --csi-address=/csi/csi.sock], volumeMounts: *socket}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: registrar}
spec:
  selector: {matchLabels: {csi: registrar}}
  template:
    metadata: {labels: {csi: registrar}}
    spec:
      nodeSelector: {driver: here}
      volumes:
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/test, type: DirectoryOrCreate}}
      - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
      containers:
      - name: registrar
        image: csi:soak
        command: [csi-node-driver-registrar, --csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/test/csi.sock]
        volumeMounts: [{name: socket, mountPath: /csi}, {name: registry, mountPath: /registration}]
