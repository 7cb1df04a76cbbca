# A fenced pod with a file system, a device and an inline volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: csi, accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: raw}
spec: {storageClassName: csi, accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}, volumeMode: Block}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}, annotations: {shoal.dev/at-most-one: "true"}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {app: here}
      securityContext: {runAsUser: 7, fsGroup: 9}
      tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 8}]
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: data}}
      - {name: raw, persistentVolumeClaim: {claimName: raw}}
      - {name: inline, csi: {driver: csi.test, nodePublishSecretRef: {name: publish}}}
      containers:
      - name: main
        image: IMAGE
        command: [sh, -c, 'until rm /data/exit 2>/dev/null; do hostname >>/data/writers; sleep 0.2; done']
        volumeMounts: [{name: data, mountPath: /data}, {name: inline, mountPath: /inline}]
        volumeDevices: [{name: raw, devicePath: /dev/raw}]
