apiVersion: apps/v1
kind: Deployment
metadata: {name: blog}
spec:
  replicas: 1
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec:
      containers: [{name: web, image: "shop:soak", env: [{name: TEXT, value: "{{ .Values.title }} {{ .Chart.Version }}"}]}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: hook
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: hook, image: "shop:soak", command: [busybox, echo, "hook of {{ .Chart.Version }}"]}]
