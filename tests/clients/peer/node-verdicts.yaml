# The requests of nodes.py that only one server accepts, as regular expressions for their whole description.
# The comparison fails if another verdict differs, and if a pattern matches no difference.

- shoal: accepts
  reason: Shoal follows 1.37, whose NodeRules cover both API groups of Events. 1.34 has only the core group.
  requests:
    - access (create|update|patch) events.k8s.io/events .*

- shoal: accepts
  reason: NodeRestriction rejects the deletion instead, as the request `delete resourceslices foreign` shows.
  requests:
    - access delete resource.k8s.io/resourceslices (foreign|all)

- shoal: accepts
  reason: Shoal drops this disabled field before NodeRestriction runs, so it is not stored.
  requests:
    - create nodes spec.configSource

- shoal: rejects
  reason: Kubernetes authorizes these writes, and then rejects them in NodeRestriction.
  requests:
    - access (update|patch) core/nodes(/status)? (foreign|all)

- shoal: rejects
  reason: A kubelet needs these requests. Shoal's nodes do not send them to the API.
  requests:
    - access create \S+/(token|subjectaccess|localsubjectaccess)reviews .*
    - access (create|get|list|watch) certificates.k8s.io/certificatesigningrequests .*
    - access (get|list|watch) \S+/(runtimeclasses|csidrivers) .*
    - access get \S+/(persistentvolumeclaims|persistentvolumes|volumeattachments) own
    - access delete storage.k8s.io/csinodes own
    - delete csinodes own
    - reference secrets own-nodestage

- shoal: rejects
  reason: Shoal does not mount these in-tree volumes, so a node does not need their Secrets.
  requests:
    - reference secrets (azurefile|scaleio|(cephfs|cinder|flexvolume|iscsi|rbd|storageos)-secretref)

- shoal: rejects
  reason: A node must not give itself a role, block a deletion, or change the record of its attached volumes.
  requests:
    - label \S+ shoal.dev/ingress
    - patch (nodes|nodes/status|pods/status) own metadata.finalizers
    - patch nodes/status own status.volumesAttached
