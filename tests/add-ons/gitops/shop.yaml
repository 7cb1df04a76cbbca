# The application in Git. Many values are not in their stored form, or get defaults, so that false drift shows.
apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {TEXT: round-ROUND}
---
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: round-ROUND}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  creationTimestamp: null
  annotations: {shoal.dev/restart-on-change: "true", shoal.dev/rollback: auto}
spec:
  replicas: 1
  strategy: {}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: shop:soak
          env: [{name: EMPTY, value: ""}]
          envFrom: [{configMapRef: {name: page}}]
          ports: [{containerPort: 8080}]
          readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 0}
          resources: {requests: {cpu: 0.001, memory: 1024Ki}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: preview
  annotations: {shoal.dev/sleep-after: 10s}
spec:
  selector: {matchLabels: {app: preview}}
  template:
    metadata: {labels: {app: preview}}
    spec:
      containers: [{name: web, image: "shop:soak", env: [{name: TEXT, value: preview-ROUND}]}]
---
apiVersion: v1
kind: Service
metadata: {name: preview}
spec: {selector: {app: preview}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: web-ROUND.TOOL.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]
    - host: preview.TOOL.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: preview, port: {number: 8080}}}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: queue}
spec:
  replicas: 0
  selector: {matchLabels: {app: queue}}
  template:
    metadata: {labels: {app: queue}}
    spec:
      containers: [{name: queue, image: "shop:soak"}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate-ROUND}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "shop:soak", command: [busybox, "true"]}]
