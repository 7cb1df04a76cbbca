# The configuration that ceph-csi's manifests leave to the administrator.
apiVersion: v1
kind: ConfigMap
metadata: {name: ceph-csi-config}
data:
  config.json: '[{"clusterID": "soak", "monitors": ["192.0.2.1", "192.0.2.2", "192.0.2.3"]}]'
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ceph-csi-encryption-kms-config}
data: {config.json: '{}'}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cephfs}
provisioner: cephfs.csi.ceph.com
allowVolumeExpansion: true
parameters:
  clusterID: soak
  fsName: shared
  mounter: fuse
  csi.storage.k8s.io/provisioner-secret-name: ceph
  csi.storage.k8s.io/provisioner-secret-namespace: default
  csi.storage.k8s.io/controller-expand-secret-name: ceph
  csi.storage.k8s.io/controller-expand-secret-namespace: default
  csi.storage.k8s.io/node-stage-secret-name: ceph
  csi.storage.k8s.io/node-stage-secret-namespace: default
