# Lists what a driver's pod finds in kubelet's directory.
apiVersion: v1
kind: Pod
metadata: {name: onlooker}
spec:
  nodeName: n0
  restartPolicy: Never
  volumes: [{name: kubelet, hostPath: {path: /var/lib/kubelet/, type: Directory}}]
  containers: [{name: main, image: "IMAGE", command: [sh, -c, "cd /k; echo * plugins_registry/* ."], volumeMounts: [{name: kubelet, mountPath: /k}]}]
---
# Never starts, and can be deleted.
apiVersion: v1
kind: Pod
metadata: {name: driverless}
spec:
  nodeName: n0
  volumes: [{name: inline, csi: {driver: absent.test}}]
  containers: [{name: main, image: "IMAGE", command: ["true"], volumeMounts: [{name: inline, mountPath: /inline}]}]
