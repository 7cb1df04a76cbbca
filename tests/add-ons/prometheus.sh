# shellcheck shell=bash
# prometheus-operator runs two replicas of Prometheus, which scrape an application, the kubelet ports and the API.
# Prometheus comes from conda-forge, because Debian's build lacks Kubernetes discovery.

prometheus_version=2.34.0

prometheus_prepare() {
  local source conda=${built:?}/prometheus-$prometheus_version programs=$built/bin/prometheus
  build_add_on prometheus
  [ -x "$conda/bin/prometheus" ] || micromamba create -qy -p "$conda" -c conda-forge prometheus=$prometheus_version
  prometheus_image prometheus-operator "$programs/operator"
  prometheus_image prometheus-config-reloader "$programs/prometheus-config-reloader"
  prometheus_image prometheus "$conda/bin/prometheus"
  source=$(add_on_source prometheus-operator)
  sed -s '1i ---' "$source/bundle.yaml" "$source"/example/rbac/prometheus/prometheus-*.yaml |
    replace_images quay.io/prometheus-operator/{prometheus-operator=prometheus-operator,prometheus-config-reloader=prometheus-config-reloader} \
      >"$built/manifests/prometheus.yaml"
}

# prometheus_image IMAGE PROGRAM
prometheus_image() { add_on_image prometheus "$1" "{\"User\": \"65534\", \"Entrypoint\": [\"/bin/${2##*/}\"]}" "$2:/bin/${2##*/}"; }

prometheus_install() {
  kubectl apply --server-side -f "$built/manifests/prometheus.yaml"
  eventually applied prometheus_apply_server
  eventually '^2$' kubectl get prometheus main -o 'jsonpath={.status.availableReplicas}'
}

# A StatefulSet's pod stays on a dead machine, so the replicas must be on different nodes.
prometheus_apply_server() {
  local account=/var/run/secrets/kubernetes.io/serviceaccount
  local https="scheme: https, bearerTokenFile: $account/token, tlsConfig: {caFile: $account/ca.crt}"
  kubectl apply --server-side -f - <<YAML
apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: main}
spec:
  image: prometheus:soak
  version: v$prometheus_version
  replicas: 2
  serviceAccountName: prometheus
  securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 2000}
  serviceMonitorSelector: {}
  serviceMonitorNamespaceSelector: {}
  ruleSelector: {}
  ruleNamespaceSelector: {}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {prometheus: main}}}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus}
spec: {selector: {prometheus: main}, ports: [{name: web, port: 9090, targetPort: web}]}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: kubelet}
spec:
  namespaceSelector: {matchNames: [kube-system]}
  selector: {matchLabels: {app.kubernetes.io/name: kubelet}}
  endpoints: [{port: https-metrics, path: /metrics/cadvisor, honorLabels: true, $https}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: apiserver}
spec:
  jobLabel: component
  selector: {matchLabels: {component: apiserver, provider: kubernetes}}
  endpoints: [{port: https, $https}]
YAML
}

# prometheus_apply_shop NAMESPACE ORDERS: an application that reports a number of orders, with its monitor and its rules
prometheus_apply_shop() {
  kubectl apply --server-side -n "$1" -f - <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers:
        - name: shop
          image: busybox:soak
          command: [sh, -c, "echo shop_orders $2 >/tmp/metrics && exec httpd -f -p 8080 -h /tmp"]
---
apiVersion: v1
kind: Service
metadata: {name: shop, labels: {app: shop}}
spec: {selector: {app: shop}, ports: [{name: metrics, port: 8080}]}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: shop}
spec: {selector: {matchLabels: {app: shop}}, endpoints: [{port: metrics, interval: 5s}]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: shop}
spec:
  groups:
    - name: shop
      interval: 5s
      rules:
        - {record: "shop:orders:doubled", expr: '2 * shop_orders{namespace="$1"}'}
        - {alert: OrdersWaiting, expr: 'shop_orders{namespace="$1"} > 0'}
YAML
}

# prometheus_returns VALUE QUERY: waits until the query has this value
prometheus_returns() {
  local address
  address=$(kubectl get service prometheus -o 'jsonpath={.spec.clusterIP}')
  eventually ",\"$1\"]" on "${entry:?}" curl -fsS -m 10 "http://$address:9090/api/v1/query" --data-urlencode "query=$2"
}

prometheus_check() {
  local namespace=monitored-$1 orders=$((20 + $1)) live_nodes=$((4 - $1))
  kubectl create namespace "$namespace"
  eventually applied prometheus_apply_shop "$namespace" $orders
  prometheus_returns $orders "shop_orders{namespace='$namespace', service='shop'}"
  prometheus_returns $((2 * orders)) "shop:orders:doubled{namespace='$namespace'}"
  prometheus_returns 1 "ALERTS{alertname='OrdersWaiting', alertstate='firing', namespace='$namespace'}"
  prometheus_returns $live_nodes 'sum(up{job="kubelet"})'
  prometheus_returns $live_nodes 'sum(up{job="apiserver"})'
  prometheus_returns 1 "container_memory_working_set_bytes{job='kubelet', namespace='$namespace', container='shop'} > bool 0"
}
