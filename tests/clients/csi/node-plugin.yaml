# Has the host paths of Longhorn's and Rook's node plugins, with the kubelet's root directory at ROOT.
apiVersion: v1
kind: Pod
metadata: {name: plugin}
spec:
  terminationGracePeriodSeconds: 0
  volumes:
  - {name: staging, hostPath: {path: ROOT/plugins/kubernetes.io/csi, type: DirectoryOrCreate}}
  - {name: plugins, hostPath: {path: ROOT/plugins, type: Directory}}
  - {name: registry, hostPath: {path: ROOT/plugins_registry/, type: Directory}}
  - {name: pods, hostPath: {path: ROOT/pods, type: Directory}}
  - {name: proc, hostPath: {path: /proc}}
  - {name: dev, hostPath: {path: /dev}}
  - {name: sys, hostPath: {path: /sys}}
  - {name: keys, emptyDir: {medium: Memory}}
  containers:
  - name: longhorn
    image: IMAGE
    command: [sleep, "3600"]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: staging, mountPath: ROOT/plugins/kubernetes.io/csi, mountPropagation: Bidirectional}
    - {name: pods, mountPath: ROOT/pods, mountPropagation: Bidirectional}
    - {name: registry, mountPath: /registration}
    - {name: proc, mountPath: /host/proc}
    - {name: sys, mountPath: /sys}
  - name: rook
    terminationMessagePath: /end
    image: IMAGE
    command: [sleep, "3600"]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: plugins, mountPath: ROOT/plugins, mountPropagation: Bidirectional}
    - {name: pods, mountPath: ROOT/pods, mountPropagation: Bidirectional}
    - {name: dev, mountPath: /dev}
    - {name: keys, mountPath: /tmp/csi/keys}
