// The examples that the Create page offers as a starting point.

const POD_LABELS = "app: example";

export const TEMPLATES: Record<string, string> = {
  Deployment: `apiVersion: apps/v1
kind: Deployment
metadata:
  name: example
spec:
  replicas: 2
  selector:
    matchLabels:
      ${POD_LABELS}
  template:
    metadata:
      labels:
        ${POD_LABELS}
    spec:
      containers:
      - name: web
        image: nginx:stable
        ports:
        - containerPort: 80
        resources:
          requests:
            cpu: 50m
            memory: 64Mi
`,
  Service: `apiVersion: v1
kind: Service
metadata:
  name: example
spec:
  selector:
    ${POD_LABELS}
  ports:
  - port: 80
`,
  Ingress: `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: example
spec:
  rules:
  - host: example.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: example
            port:
              number: 80
`,
  CronJob: `apiVersion: batch/v1
kind: CronJob
metadata:
  name: example
spec:
  schedule: "0 3 * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
          - name: task
            image: busybox:stable
            command: [date]
`,
  ConfigMap: `apiVersion: v1
kind: ConfigMap
metadata:
  name: example
data:
  key: value
`,
  Secret: `apiVersion: v1
kind: Secret
metadata:
  name: example
stringData:
  key: value
`,
  PersistentVolumeClaim: `apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: example
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
`,
  Namespace: `apiVersion: v1
kind: Namespace
metadata:
  name: example
`,
};

/** Adds a document to the end of a text. */
export function appendDocument(text: string, document: string): string {
  const added = document.replace(/^\uFEFF/, "").replace(/\r\n?/g, "\n");
  if (text.trim() === "") return added;
  return `${text}${text.endsWith("\n") ? "" : "\n"}---\n${added}`;
}
