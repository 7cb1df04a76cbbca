# A valid object of each kind, from which the tables start. "{name: a, namespace: default}" is added as metadata.
APIService: {metadata: {name: v1.a.b}, spec: {group: a.b, version: v1, groupPriorityMinimum: 100, versionPriority: 10, service: {name: a, namespace: b}}}
Binding: {target: {name: n1}}
CSIDriver: {}
CSINode: {spec: {drivers: [{name: a.b, nodeID: n1}]}}
CSIStorageCapacity: {storageClassName: a}
CertificateSigningRequest: {spec: {signerName: a.b/c, usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIS01IRUNBUUF3RHpFTk1Bc0dBMVVFQXd3RWFtRnVaVEJaTUJNR0J5cUdTTTQ5QWdFR0NDcUdTTTQ5QXdFSApBMElBQk9uNmFSdUpPYk1WQmp1QjJiSnZqU0lFS2t4SXdIZ3V1eTBWeC85akdOMVhraVhUMVVZYVFkRzh4dHo5Cit1UVp2TEE3Z1VIYmhoSTZWV0xxV2hOZzczK2dBREFLQmdncWhrak9QUVFEQWdOSkFEQkdBaUVBa0tFNWlCdlIKRVB3L3ZlbE9VTmgzZWwxUzNMZTVPWU1SWjdRbTBiSk41YXNDSVFDcXJQZUUxSjcxV2NTRnprTlVaeVRZcXhtdAp3SCthUUdLa1c1YTlKT3pGRGc9PQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K}}
ClusterRole: {rules: [{verbs: [get], apiGroups: [""], resources: [pods]}]}
ClusterRoleBinding: {roleRef: {kind: ClusterRole, name: a}, subjects: [{kind: User, name: b}]}
ClusterTrustBundle: {spec: {trustBundle: "-----BEGIN CERTIFICATE-----\nMIHbMIGOoAMCAQICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwIBcNMjYxMjI4MTgw\nNTUyWhgPMjEyNjEyMDQxODA1NTJaMAwxCjAIBgNVBAMMAWEwKjAFBgMrZXADIQCN\nEkIvkApQgWAmXPtr2ujKY7agARDRaDFGr+/LLr1b2aMTMBEwDwYDVR0TAQH/BAUw\nAwEB/zAFBgMrZXADQQDq/wvMtWdZ0FD+dG5fxviV3bXzRMbUeQz10rlgwb/D/9RZ\nMGx3gsHhgCjsziKi1zzVpZBtbSvmtY42KlcyGN8A\n-----END CERTIFICATE-----\n"}}
ConfigMap: {}
ControllerRevision: {revision: 1, data: {spec: {}}}
CronJob: {spec: {schedule: "@hourly", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: b}]}}}}}}
CustomResourceDefinition: {metadata: {name: a.b.c}, spec: {group: b.c, scope: Cluster, names: {plural: a, kind: A}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}
DaemonSet: {spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}}
Deployment: {spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}}
DeviceClass: {}
DeviceTaintRule: {spec: {taint: {key: a, effect: NoSchedule}}}
EndpointSlice: {addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}]}
Endpoints: {}
Event: {involvedObject: {namespace: default}}
FlowSchema: {spec: {priorityLevelConfiguration: {name: a}}}
HorizontalPodAutoscaler: {spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}}
IPAddress: {metadata: {name: 10.0.0.1}, spec: {parentRef: {resource: services, namespace: a, name: b}}}
Ingress: {spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}}
IngressClass: {spec: {controller: a.b/c}}
Job: {metadata: {uid: u}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: b}]}}}}
Lease: {}
LimitRange: {}
MutatingAdmissionPolicy: {spec: {reinvocationPolicy: Never, matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}, mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{}]"}}]}}
MutatingAdmissionPolicyBinding: {spec: {policyName: a}}
MutatingWebhookConfiguration: {webhooks: [{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: "https://a"}}]}
Namespace: {}
NetworkPolicy: {}
Node: {}
PersistentVolume: {spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /a}}}
PersistentVolumeClaim: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
Pod: {spec: {containers: [{name: a, image: b}]}}
PodCertificateRequest: {spec: {signerName: a.b/c, podName: p, podUID: u, serviceAccountName: s, serviceAccountUID: u, nodeName: n1, nodeUID: u, stubPKCS10Request: "MH8wMwIBADAAMCowBQYDK2VwAyEAjRJCL5AKUIFgJlz7a9roymO2oAEQ0WgxRq/vyy69W9mgADAFBgMrZXADQQD+ZFFO+vOtMyZH3/lTMsfN3YH3QQHab2ZfK+PtlkGirpkAg+FbDO7ByipijVm5Gj86FFmluYtQ72EeegLWCWoK"}}
PodDisruptionBudget: {spec: {minAvailable: 1}}
PodTemplate: {template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}
PriorityClass: {}
PriorityLevelConfiguration: {spec: {type: Limited, limited: {limitResponse: {type: Reject}}}}
ReplicaSet: {spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}}
ReplicationController: {spec: {template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}}
ResourceClaim: {spec: {devices: {requests: [{name: a, exactly: {deviceClassName: b}}]}}}
ResourceClaimTemplate: {spec: {spec: {devices: {requests: [{name: a, exactly: {deviceClassName: b}}]}}}}
ResourceQuota: {}
ResourceSlice: {spec: {driver: a.b, pool: {name: a, resourceSliceCount: 1}, nodeName: n1, devices: [{name: d}]}}
Role: {rules: [{verbs: [get], apiGroups: [""], resources: [pods]}]}
RoleBinding: {roleRef: {kind: Role, name: a}, subjects: [{kind: User, name: b}]}
RuntimeClass: {handler: a}
Secret: {}
Service: {spec: {ports: [{port: 80}]}}
ServiceAccount: {}
ServiceCIDR: {spec: {cidrs: [10.0.0.0/16]}}
StatefulSet: {spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: b}]}}}}
StorageClass: {provisioner: a.b/c}
StorageVersionMigration: {spec: {resource: {resource: secrets}}}
ValidatingAdmissionPolicy: {spec: {matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}, validations: [{expression: "true"}]}}
ValidatingAdmissionPolicyBinding: {spec: {policyName: a, validationActions: [Deny]}}
ValidatingWebhookConfiguration: {webhooks: [{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: "https://a"}}]}
VolumeAttachment: {spec: {attacher: a.b, nodeName: n1, source: {persistentVolumeName: v}}}
VolumeAttributesClass: {driverName: a.b, parameters: {a: b}}
