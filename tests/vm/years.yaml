# The application of the soak step vm-years.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: main
        image: shop:soak
        env: [{name: PGDATA, value: /data/db}, {name: TZ, value: UTC}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 5432}, timeoutSeconds: 10}
        command:
        - sh
        - -ec
        - |
          if [ ! -e $PGDATA/PG_VERSION ]; then
            initdb -U postgres -A trust --locale=C --wal-segsize=1
            echo host all all all trust >>$PGDATA/pg_hba.conf
            echo 'create table orders (id bigint primary key); create table reports (day date)' | postgres --single postgres
          fi
          exec postgres -h '*' -k '' -c jit=off -c shared_buffers=16MB -c min_wal_size=2MB -c max_wal_size=4MB
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: main
        image: shop:soak
        command: [python3, -uS, /web.py]
        readinessProbe: {httpGet: {path: /reports, port: 8080}, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  ingressClassName: shoal
  tls: [{hosts: [shop.test], secretName: web-tls}]
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: 0 3 * * *
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers:
          - name: main
            image: shop:soak
            command: [psql, -h, db, -U, postgres, -c, insert into reports values (current_date)]
---
apiVersion: v1
kind: Secret
metadata: {name: shoal-backup-repository, namespace: kube-system}
stringData: {passphrase: soak}
