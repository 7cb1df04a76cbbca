# What scripts/soak.d/storage runs: PostgreSQL on a directory, MariaDB on an image, and WordPress on that MariaDB and a claim of its own.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: sized}
provisioner: local.shoal.dev
parameters: {enforce: loop}
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql}
spec:
  selector: {matchLabels: {app: postgresql}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOncePod], resources: {requests: {storage: 1Gi}}}}]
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
          [ -e $PGDATA/PG_VERSION ] || { initdb -A trust --locale=C; echo host all all all trust >>$PGDATA/pg_hba.conf; sync -f /data; }
          rm -f $PGDATA/postmaster.pid
          exec postgres -h '*' -k ''
---
apiVersion: v1
kind: Service
metadata: {name: mariadb}
spec: {selector: {app: mariadb}, ports: [{port: 3306}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mariadb}
spec:
  selector: {matchLabels: {app: mariadb}}
  volumeClaimTemplates: [{metadata: {name: data}, spec: {storageClassName: sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 512Mi}}}}]
  template:
    metadata: {labels: {app: mariadb}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      volumes: [{name: tmp, emptyDir: {}}]
      containers:
      - name: main
        image: mariadb:soak
        envFrom: [{secretRef: {name: mariadb}}]
        volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
        readinessProbe: {tcpSocket: {port: 3306}, periodSeconds: 2}
        command:
        - sh
        - -ec
        - |
          [ -e /data/mysql ] || { mariadb-install-db --no-defaults --datadir=/data --force --skip-test-db; sync -f /data; }
          printf '%s;\n' 'create database if not exists site' "grant all on site.* to site identified by '$PASSWORD'" >/tmp/init.sql
          exec mariadbd --no-defaults --datadir=/data --socket=/tmp/socket --skip-name-resolve --init-file=/tmp/init.sql
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: wordpress}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: wordpress}
data:
  wp-config.php: |
    <?php
    define('DB_HOST', 'mariadb');
    define('DB_NAME', 'site');
    define('DB_USER', 'site');
    define('DB_PASSWORD', getenv('PASSWORD'));
    define('WP_HTTP_BLOCK_EXTERNAL', true);
    define('DISABLE_WP_CRON', true);
    $table_prefix = 'wp_';
    require_once ABSPATH . 'wp-settings.php';
---
apiVersion: v1
kind: Service
metadata: {name: wordpress}
spec: {selector: {app: wordpress}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: wordpress}}
  template:
    metadata: {labels: {app: wordpress}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      volumes: [{name: data, persistentVolumeClaim: {claimName: wordpress}}, {name: settings, configMap: {name: wordpress}}]
      containers:
      - name: main
        image: wordpress:soak
        envFrom: [{secretRef: {name: mariadb}}]
        volumeMounts:
        - {name: data, mountPath: /usr/share/wordpress/wp-content/uploads, subPath: uploads}
        - {name: settings, mountPath: /usr/share/wordpress/wp-config.php, subPath: wp-config.php}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
        command: [sh, -c, "exec /usr/bin/php?.? -d extension=mysqlnd -d extension=mysqli -d extension=ctype -S 0.0.0.0:8080 -t /usr/share/wordpress"]
