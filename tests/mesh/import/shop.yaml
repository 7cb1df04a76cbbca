# The source's workloads without volumes.
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - { name: main, image: "shoal.local/toolbox:latest", imagePullPolicy: IfNotPresent, args: [http-echo, --text, shop] }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec: { clusterIP: 10.43.0.50, selector: { app: web }, ports: [{ port: 80, targetPort: 8080 }] }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { origin: source }
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: report }
spec:
  schedule: "0 0 29 2 *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
            - { name: main, image: "shoal.local/toolbox:latest", imagePullPolicy: IfNotPresent, args: [echo, done] }
