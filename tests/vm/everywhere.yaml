apiVersion: apps/v1
kind: DaemonSet
metadata: { name: everywhere }
spec:
  selector: { matchLabels: { app: everywhere } }
  template:
    metadata: { labels: { app: everywhere } }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: shoal.local/toolbox
        imagePullPolicy: IfNotPresent
        args: [http-echo, --port, "8080", --text, hello from $(NODE)]
        env: [{ name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
