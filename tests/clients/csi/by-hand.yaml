# Volumes of the tests' own driver, as a provisioner would make them.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.test}
spec: {podInfoOnMount: true, tokenRequests: [{audience: vault}], volumeLifecycleModes: [Persistent, Ephemeral]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: csi}
provisioner: csi.test
allowVolumeExpansion: true
---
apiVersion: v1
kind: Secret
metadata: {name: stage}
stringData: {key: of-stage}
---
apiVersion: v1
kind: Secret
metadata: {name: publish}
stringData: {key: of-publish}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec:
  storageClassName: csi
  accessModes: [ReadWriteOnce]
  capacity: {storage: 8Mi}
  mountOptions: [noatime]
  csi:
    driver: csi.test
    volumeHandle: data
    fsType: ext4
    volumeAttributes: {tier: gold}
    nodeStageSecretRef: {namespace: default, name: stage}
    nodePublishSecretRef: {namespace: default, name: publish}
    nodeExpandSecretRef: {namespace: default, name: stage}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: raw}
spec:
  storageClassName: csi
  accessModes: [ReadWriteOnce]
  capacity: {storage: 8Mi}
  volumeMode: Block
  csi: {driver: csi.test, volumeHandle: raw}
