# Three instances on three nodes. A commit waits for one replica, and only a replica that has every commit is promoted.
apiVersion: postgresql.cnpg.io/v1
kind: ImageCatalog
metadata: {name: debian}
spec:
  images: [{major: 15, image: "postgresql:soak"}]
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 3
  imageCatalogRef: {apiGroup: postgresql.cnpg.io, kind: ImageCatalog, name: debian, major: 15}
  postgresUID: 999
  postgresGID: 999
  postgresql:
    synchronous: {method: any, number: 1, failoverQuorum: true}
  affinity: {podAntiAffinityType: required}
  storage: {size: 1Gi}
