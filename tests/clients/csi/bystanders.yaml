# Lists what a driver's pod finds in kubelet's directory, provided that it has the node's /dev.
apiVersion: v1
kind: Pod
metadata: {name: onlooker}
spec:
  nodeName: n0
  restartPolicy: Never
  volumes: [{name: kubelet, hostPath: {path: /var/lib/kubelet/, type: Directory}}, {name: dev, hostPath: {path: /dev}}]
  containers:
  - name: main
    image: IMAGE
    command: [sh, -ec, "test /dev -ef /node-dev; cd /k; echo * plugins_registry/* ."]
    terminationMessagePath: /end
    volumeMounts: [{name: kubelet, mountPath: /k}, {name: dev, mountPath: /dev}, {name: dev, mountPath: /node-dev}]
---
# Never starts, and can be deleted.
apiVersion: v1
kind: Pod
metadata: {name: driverless}
spec:
  nodeName: n0
  volumes: [{name: inline, csi: {driver: absent.test}}]
  containers: [{name: main, image: "IMAGE", command: ["true"], volumeMounts: [{name: inline, mountPath: /inline}]}]
