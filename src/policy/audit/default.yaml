apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    nonResourceURLs: [/shoal/v1/backup]
  - level: None
    verbs: [get, head, list, watch, options]
  # Periodic writes, and requests that store nothing.
  - level: None
    resources:
      - {group: "", resources: [events, nodes/status]}
      - {group: coordination.k8s.io, resources: [leases]}
      - {group: events.k8s.io}
      - {group: authentication.k8s.io}
      - {group: authorization.k8s.io}
  - level: None
    nonResourceURLs: [/shoal/v1/explain/*]
  - level: Metadata
