# The volume `data` is as k3s provisions it. Only a copy pod can read `uploads`, which has a CSI driver.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local-path }
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: pvc-data, annotations: { pv.kubernetes.io/provisioned-by: rancher.io/local-path } }
spec:
  accessModes: [ReadWriteOnce]
  capacity: { storage: 16Mi }
  claimRef: { namespace: default, name: data }
  local: { path: "DIRECTORY" }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [old] }] }] }
  persistentVolumeReclaimPolicy: Delete
  storageClassName: local-path
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { accessModes: [ReadWriteOnce], storageClassName: local-path, resources: { requests: { storage: 16Mi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: uploads }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 16Mi } } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  template:
    metadata: { labels: { app: db } }
    spec:
      terminationGracePeriodSeconds: 10
      containers:
        - name: main
          image: shoal.local/toolbox:latest
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "echo $NODE >> /uploads/log; echo $NODE >> /data/log; sleep"]
          env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          lifecycle: { preStop: { exec: { command: [sh, -c, "echo stop >> /uploads/log; echo stop >> /data/log"] } } }
          volumeMounts: [{ name: data, mountPath: /data }, { name: uploads, mountPath: /uploads }]
      volumes:
        - { name: data, persistentVolumeClaim: { claimName: data } }
        - { name: uploads, persistentVolumeClaim: { claimName: uploads } }
