apiVersion: v1
kind: Service
metadata: {name: redis-leader}
spec: {selector: {app: redis, role: leader}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: redis-follower}
spec: {selector: {app: redis, role: follower}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {type: LoadBalancer, selector: {app: front}, ports: [{port: 80, targetPort: web}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: front}
spec:
  tls: [{hosts: [guests.test], secretName: guests}]
  rules:
  - host: guests.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: front, port: {number: 80}}}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-leader}
spec:
  selector: {matchLabels: {app: redis, role: leader}}
  template:
    metadata: {labels: {app: redis, role: leader}}
    spec:
      containers:
      - name: redis
        image: redis:soak
        imagePullPolicy: Never
        command: [redis-server, --protected-mode, "no", --dir, /, --repl-diskless-sync-delay, "0"]
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-follower}
spec:
  replicas: 2
  selector: {matchLabels: {app: redis, role: follower}}
  template:
    metadata: {labels: {app: redis, role: follower}}
    spec:
      containers:
      - name: redis
        image: redis:soak
        imagePullPolicy: Never
        command: [redis-server, --protected-mode, "no", --dir, /, --replicaof, redis-leader, "6379"]
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: front}
spec:
  replicas: 3
  selector: {matchLabels: {app: front}}
  template:
    metadata: {labels: {app: front}}
    spec:
      volumes: [{name: program, configMap: {name: front}}]
      containers:
      - name: front
        image: front:soak
        imagePullPolicy: Never
        command: [python3, -u, /program/front.py]
        ports: [{name: web, containerPort: 8080}]
        volumeMounts: [{name: program, mountPath: /program}]
        readinessProbe: {httpGet: {path: /ready, port: web}, periodSeconds: 1}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: names}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: front}
spec:
  podSelector: {matchLabels: {app: front}}
  policyTypes: [Ingress, Egress]
  ingress: [{ports: [{port: web}]}]
  egress: [{to: [{podSelector: {matchLabels: {app: redis}}}], ports: [{port: 6379}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: redis}
spec:
  podSelector: {matchLabels: {app: redis}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{podSelector: {matchLabels: {app: front}}}, {podSelector: {matchLabels: {app: redis}}}]
    ports: [{port: 6379}]
  egress: [{to: [{podSelector: {matchLabels: {app: redis}}}], ports: [{port: 6379}]}]
