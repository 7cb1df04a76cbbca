apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {PGHOST: db, PGUSER: data, PGDATABASE: postgres, PGPASSWORD: not-for-reports, PGCONNECT_TIMEOUT: "3"}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 1
  serviceName: db
  # A stop that only scales to zero would delete the claim.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
        - name: db
          image: postgresql:soak
          command:
            - sh
            - -ec
            - |
              if [ ! -f "$PGDATA/PG_VERSION" ]; then
                echo "$PGPASSWORD" >/tmp/password
                initdb --no-sync --data-checksums --auth md5 --pwfile /tmp/password
                echo 'host all all all md5' >>"$PGDATA/pg_hba.conf"
              fi
              exec postgres -h '*' -k /tmp -c jit=off
          env: [{name: PGDATA, value: /data/postgresql}]
          envFrom: [{secretRef: {name: db}}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        storageClassName: local-path
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
# Each run adds a row of the kind `migration`.
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: migrate
          image: postgresql:soak
          command:
            - sh
            - -ec
            - |
              until pg_isready; do sleep 1; done
              psql -c "create table if not exists entries (id uuid default gen_random_uuid(), kind text);
                insert into entries (kind) values ('migration')"
          envFrom: [{secretRef: {name: db}}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: tick}
spec:
  schedule: "* * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 1
          containers:
            - name: tick
              image: postgresql:soak
              command: [sh, -c, "until psql -c \"insert into entries (kind) values ('tick')\"; do sleep 1; done"]
              envFrom: [{secretRef: {name: db}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  app.py: {{ .Files.Get "app.py" | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: {{ .Values.replicas }}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: python:soak
          command: [python3, /app/app.py]
          env:
            - name: GREETING
              value: {{ .Values.greeting | quote }}
          envFrom: [{secretRef: {name: db}}]
          readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 1}
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: web}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.43.0.50
  selector: {app: web}
  ports: [{port: 80, targetPort: 8000}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: traefik
  rules:
    - host: shop.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]
