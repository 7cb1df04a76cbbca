# The objects that `shoal volume enable-snapshots` creates. The CRDs have the fields of snapshot.storage.k8s.io/v1, so that
# those of kubernetes-csi/external-snapshotter can replace them.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata:
    name: volumesnapshotclasses.snapshot.storage.k8s.io
    annotations: {api-approved.kubernetes.io: "unapproved, a compatible definition by Shoal"}
  spec:
    group: snapshot.storage.k8s.io
    scope: Cluster
    names: {kind: VolumeSnapshotClass, plural: volumesnapshotclasses, shortNames: [vsclass, vsclasses]}
    versions:
      - name: v1
        served: true
        storage: true
        additionalPrinterColumns:
          - {name: Driver, type: string, jsonPath: .driver}
          - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
          - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        schema:
          openAPIV3Schema:
            description: The driver and the deletion policy for new snapshots.
            type: object
            required: [driver, deletionPolicy]
            properties:
              driver: {type: string, description: The driver that takes the snapshots. local.shoal.dev for local volumes.}
              deletionPolicy: {type: string, enum: [Delete, Retain], description: Whether the data goes with its VolumeSnapshot.}
              parameters: {type: object, additionalProperties: {type: string}, description: Options of the driver.}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata:
    name: volumesnapshotcontents.snapshot.storage.k8s.io
    annotations: {api-approved.kubernetes.io: "unapproved, a compatible definition by Shoal"}
  spec:
    group: snapshot.storage.k8s.io
    scope: Cluster
    names: {kind: VolumeSnapshotContent, plural: volumesnapshotcontents, shortNames: [vsc, vscs]}
    versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}}
        additionalPrinterColumns:
          - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
          - {name: RestoreSize, type: integer, jsonPath: .status.restoreSize}
          - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
          - {name: Driver, type: string, jsonPath: .spec.driver}
          - {name: VolumeSnapshot, type: string, jsonPath: .spec.volumeSnapshotRef.name}
          - {name: VolumeSnapshotNamespace, type: string, jsonPath: .spec.volumeSnapshotRef.namespace}
          - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        schema:
          openAPIV3Schema:
            description: The stored data of one VolumeSnapshot.
            type: object
            required: [spec]
            properties:
              spec:
                type: object
                required: [deletionPolicy, driver, source, volumeSnapshotRef]
                x-kubernetes-validations:
                  - rule: "!has(oldSelf.sourceVolumeMode) || has(self.sourceVolumeMode) && self.sourceVolumeMode == oldSelf.sourceVolumeMode"
                    message: sourceVolumeMode cannot be changed
                properties:
                  driver: {type: string, description: The driver that has the data.}
                  deletionPolicy: {type: string, enum: [Delete, Retain], description: Whether the data goes with its VolumeSnapshot.}
                  volumeSnapshotClassName: {type: string, description: The class from which the content was created.}
                  sourceVolumeMode: {type: string, description: "The volumeMode of the source: Filesystem or Block."}
                  source:
                    type: object
                    minProperties: 1
                    maxProperties: 1
                    x-kubernetes-validations: [{rule: self == oldSelf, message: the source cannot be changed}]
                    properties:
                      volumeHandle: {type: string, description: The volume to copy.}
                      snapshotHandle: {type: string, description: Data that exists already. NODE/ID for local volumes.}
                  volumeSnapshotRef:
                    description: The only VolumeSnapshot that may use the data.
                    type: object
                    required: [name, namespace]
                    x-kubernetes-map-type: atomic
                    properties:
                      apiVersion: {type: string}
                      kind: {type: string}
                      namespace: {type: string}
                      name: {type: string}
                      uid: {type: string}
                      resourceVersion: {type: string}
                      fieldPath: {type: string}
              status:
                type: object
                properties:
                  snapshotHandle: {type: string, description: The driver's name for the data.}
                  readyToUse: {type: boolean, description: Whether a claim can be restored from the data.}
                  creationTime: {type: integer, format: int64, description: The instant of the data in Unix nanoseconds.}
                  restoreSize: {type: integer, format: int64, minimum: 0, description: The least size of a claim in bytes.}
                  volumeGroupSnapshotHandle: {type: string, description: The driver's name for the group of the snapshot.}
                  error:
                    description: The last failure.
                    type: object
                    properties: {message: {type: string}, time: {type: string, format: date-time}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata:
    name: volumesnapshots.snapshot.storage.k8s.io
    annotations: {api-approved.kubernetes.io: "unapproved, a compatible definition by Shoal"}
  spec:
    group: snapshot.storage.k8s.io
    scope: Namespaced
    names: {kind: VolumeSnapshot, plural: volumesnapshots, shortNames: [vs]}
    versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}}
        additionalPrinterColumns:
          - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
          - {name: SourcePVC, type: string, jsonPath: .spec.source.persistentVolumeClaimName}
          - {name: RestoreSize, type: string, jsonPath: .status.restoreSize}
          - {name: SnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
          - {name: SnapshotContent, type: string, jsonPath: .status.boundVolumeSnapshotContentName, priority: 1}
          - {name: CreationTime, type: date, jsonPath: .status.creationTime}
          - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        schema:
          openAPIV3Schema:
            description: A copy of a PersistentVolumeClaim's data at one instant.
            type: object
            required: [spec]
            properties:
              spec:
                type: object
                required: [source]
                properties:
                  volumeSnapshotClassName: {type: string, minLength: 1, description: The class. Default is the driver's default class.}
                  source:
                    type: object
                    minProperties: 1
                    maxProperties: 1
                    x-kubernetes-validations: [{rule: self == oldSelf, message: the source cannot be changed}]
                    properties:
                      persistentVolumeClaimName: {type: string, description: The claim to copy. It must be in this namespace.}
                      volumeSnapshotContentName: {type: string, description: A content that an administrator has created.}
              status:
                type: object
                properties:
                  boundVolumeSnapshotContentName: {type: string, description: The content that has the data.}
                  readyToUse: {type: boolean, description: Whether a claim can be restored from the snapshot.}
                  creationTime: {type: string, format: date-time, description: The instant of the data.}
                  restoreSize: {x-kubernetes-int-or-string: true, description: The least size of a restored claim.}
                  volumeGroupSnapshotName: {type: string, description: The VolumeGroupSnapshot that the snapshot belongs to.}
                  error:
                    description: The last failure.
                    type: object
                    properties: {message: {type: string}, time: {type: string, format: date-time}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata:
    name: shoal:volume-snapshots-view
    labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
  rules: [{apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata:
    name: shoal:volume-snapshots-edit
    labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true"}
  rules:
    - apiGroups: [snapshot.storage.k8s.io]
      resources: [volumesnapshots]
      verbs: [create, delete, deletecollection, patch, update]
