# Routes that routes.py requests from Traefik and, after the import, from Shoal. The client's address is 192.0.2.1.
apiVersion: v1
kind: Secret
metadata: {name: users, namespace: routes}
stringData: {users: 'ada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ='}
---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: routes}
type: kubernetes.io/basic-auth
stringData: {username: ada, password: secret}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: auth, namespace: routes}
spec:
  basicAuth: {secret: users}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: login, namespace: routes}
spec:
  basicAuth: {secret: login, realm: staff, removeHeader: true, headerField: X-User}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: near, namespace: routes}
spec:
  ipAllowList: {sourceRange: [192.0.2.0/24, 198.51.100.0/24]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: far, namespace: routes}
spec:
  ipAllowList: {sourceRange: [198.51.100.7]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: strip, namespace: routes}
spec:
  stripPrefix: {prefixes: [/api/v1, /api]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: add, namespace: routes}
spec:
  addPrefix: {prefix: /app}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: replace, namespace: routes}
spec:
  replacePath: {path: /fixed}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: https, namespace: routes}
spec:
  redirectScheme: {scheme: https, permanent: true}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: apex, namespace: routes}
spec:
  redirectRegex: {regex: '^https?://www\.(.+)', replacement: 'https://${1}', permanent: true}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: moved, namespace: routes}
spec:
  redirectRegex: {regex: '^https?://([^/]+)/api/(.*)', replacement: 'https://$1/new/$2'}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: home, namespace: routes}
spec:
  redirectRegex: {regex: '^https?://moved\.test/?$', replacement: 'https://moved.test/admin'}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: dav, namespace: routes}
spec:
  redirectRegex: {regex: '^https?://(.*)/.well-known/(card|cal)dav', replacement: 'https://${1}/dav/'}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: first, namespace: routes}
spec:
  headers:
    customRequestHeaders: {X-Route: first, X-Remove: '', X-Forwarded-Proto: https}
    customResponseHeaders: {X-Route: 'first; "quoted" \'}
    frameDeny: true
    contentTypeNosniff: true
    contentSecurityPolicy: "default-src 'self'"
    stsSeconds: 60
    stsIncludeSubdomains: true
    forceSTSHeader: true
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: second, namespace: routes}
spec:
  headers:
    customRequestHeaders: {X-Route: second, Host: inner.test}
    customResponseHeaders: {X-Route: second}
    accessControlAllowOriginList: ['https://origin.test']
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: chain, namespace: routes}
spec:
  chain: {middlewares: [{name: near}, {name: auth}, {name: strip}]}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: split, namespace: routes}
spec:
  weighted: {services: [{name: echo, port: 80, weight: 3}, {name: echo, port: http, weight: 1}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: both, namespace: routes}
spec:
  routes:
  - match: Host(`access.test`)
    kind: Rule
    services: [{name: echo, port: 80}]
  - match: Host(`access.test`) && PathPrefix(`/admin`)
    kind: Rule
    middlewares: [{name: auth}]
    services: [{name: echo, port: 80}]
  - match: Host(`access.test`) && PathPrefix(`/admin/public`)
    kind: Rule
    services: [{name: echo, port: 80}]
  - match: Host(`access.test`) && PathPrefix(`/api`)
    kind: Rule
    middlewares: [{name: near}, {name: far}]
    services: [{name: echo, port: 80}]
  - match: Host(`access.test`) && PathPrefix(`/api/v1`)
    kind: Rule
    middlewares: [{name: chain}]
    services: [{name: echo, port: 80}]
  - match: Host(`priority.test`) && PathPrefix(`/a`)
    kind: Rule
    priority: 100
    middlewares: [{name: login}]
    services: [{name: echo, port: 80}]
  - match: Host(`priority.test`) && PathPrefix(`/admin/public`)
    kind: Rule
    services: [{name: echo, port: 80}]
  - match: Host(`priority.test`) && PathPrefix(`/api`)
    kind: Rule
    priority: 200
    middlewares: [{name: first}]
    services: [{name: echo, port: 80}]
  - match: Host(`strip.test`)
    kind: Rule
    middlewares: [{name: strip}, {name: add}]
    services: [{name: echo, port: 80}]
  - match: Host(`add.test`)
    kind: Rule
    middlewares: [{name: add}, {name: strip}]
    services: [{name: echo, port: 80}]
  - match: Host(`headers.test`)
    kind: Rule
    middlewares: [{name: first}, {name: second}]
    services: [{name: echo, port: 80}]
  - match: Host(`www.moved.test`) || Host(`moved.test`)
    kind: Rule
    middlewares: [{name: apex}, {name: moved}, {name: home}, {name: dav}]
    services: [{name: echo, port: 80}]
  - match: Host(`v2.test`, `v3.test`) && Path(`/user/{id:[0-9]+}`, `/admin`)
    kind: Rule
    syntax: v2
    middlewares: [{name: replace}]
    services: [{name: echo, port: 80}]
  - match: Host(`v3.test`) && (PathRegexp(`\.php$`) || Path(`/api`))
    kind: Rule
    middlewares: [{name: auth}]
    services: [{name: echo, port: 80}]
  - match: Host(`*.wild.test`) && PathPrefix(`/admin`)
    kind: Rule
    middlewares: [{name: auth}]
    services: [{name: echo, port: 80}]
  - match: Host(`one.wild.test`)
    kind: Rule
    services: [{name: echo, port: 80}]
  - match: Host(`weights.test`)
    kind: Rule
    middlewares: [{name: auth}]
    services: [{name: split, kind: TraefikService}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: plain, namespace: routes}
spec:
  entryPoints: [web]
  routes:
  - match: Host(`secure.test`)
    kind: Rule
    middlewares: [{name: https}]
    services: [{name: noop@internal, kind: TraefikService}]
  - match: Host(`twin.test`)
    kind: Rule
    services: [{name: echo, port: 80}]
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: secure, namespace: routes}
spec:
  entryPoints: [websecure]
  tls: {}
  routes:
  - match: Host(`secure.test`)
    kind: Rule
    middlewares: [{name: auth}]
    services: [{name: echo, port: 80}]
  - match: Host(`twin.test`)
    kind: Rule
    services: [{name: echo, port: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: open, namespace: routes}
spec:
  ingressClassName: traefik
  rules:
  - host: ingress.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: echo, port: {name: http}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: protected
  namespace: routes
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: routes-chain@kubernetescrd
spec:
  ingressClassName: traefik
  rules:
  - host: ingress.test
    http:
      paths:
      - {path: /api, pathType: Prefix, backend: {service: {name: echo, port: {name: http}}}}
      - {path: /admin/public, pathType: Exact, backend: {service: {name: echo, port: {name: http}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: root
  namespace: routes
  annotations:
    traefik.ingress.kubernetes.io/router.middlewares: routes-https@kubernetescrd, routes-login@kubernetescrd
spec:
  ingressClassName: traefik
  rules:
  - host: root.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: echo, port: {name: http}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: exception, namespace: routes}
spec:
  ingressClassName: traefik
  rules:
  - host: root.test
    http:
      paths:
      - {path: /api/, pathType: Prefix, backend: {service: {name: echo, port: {name: http}}}}
