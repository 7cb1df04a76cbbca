# The workload of scripts/soak.d/day-two: PostgreSQL on a local volume, and a web server with one replica and a budget.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql, namespace: shop}
spec:
  serviceName: postgresql
  selector: {matchLabels: {app: postgresql}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
  template:
    metadata: {labels: {app: postgresql}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: main
        image: postgresql:soak
        env: [{name: PGDATA, value: /data/db}, {name: TZ, value: UTC}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {exec: {command: [pg_isready, -h, 127.0.0.1, -d, postgres]}, periodSeconds: 2, timeoutSeconds: 10}
        command:
        - sh
        - -ec
        - |
          [ -e $PGDATA/PG_VERSION ] || { initdb -A trust --locale=C; echo host all all all trust >>$PGDATA/pg_hba.conf; }
          rm -f $PGDATA/postmaster.pid
          exec postgres -h '*' -k ''
---
apiVersion: v1
kind: Service
metadata: {name: postgresql, namespace: shop}
spec: {type: NodePort, selector: {app: postgresql}, ports: [{port: 5432, nodePort: 30432}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop}
data:
  nginx.conf: |
    daemon off;
    user data data;
    pid /tmp/nginx.pid;
    events {}
    http { access_log off; server { listen 8080; return 200 "shop\n"; } }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: config, configMap: {name: web}}]
      containers:
      - name: main
        image: nginx:soak
        command: [nginx, -e, stderr, -c, /config/nginx.conf]
        volumeMounts: [{name: config, mountPath: /config}]
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec: {rules: [{host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}
