# shellcheck shell=bash
# KEDA scales workers by the length of a queue. KEDA itself moves between zero and one replica. Shoal's HPA controller takes
# the other steps, and reads the length through KEDA's APIService.

keda_prepare() {
  local program source
  build_add_on keda
  for program in keda keda-adapter keda-admission-webhooks; do
    add_on_image keda $program '{"User": "65532:65532"}' "${built:?}/bin/keda/$program:/$program"
  done
  source=$(add_on_source keda)
  command kubectl kustomize "$source/config/default" |
    replace_images ghcr.io/kedacore/{keda=keda,keda-metrics-apiserver=keda-adapter,keda-admission-webhooks=keda-admission-webhooks} \
      >"$built/manifests/keda.yaml"
}

keda_install() {
  mkdir -p "${work:?}/queues"
  start_fixture queues busybox httpd -f -p 192.0.2.254:8070 -h "$work/queues"
  kubectl apply --server-side -f "$built/manifests/keda.yaml"
  wait_for_deployments keda
  eventually True kubectl get apiservice v1beta1.external.metrics.k8s.io
}

# keda_set_length QUEUE LENGTH
keda_set_length() {
  echo "{\"length\": $2}" >"$work/length"
  mv "$work/length" "$work/queues/$1"
}

# keda_scaled_object QUEUE NAME: one worker for every ten items. Each queue has a namespace of the same name.
keda_scaled_object() {
  kubectl apply -n "$1" "${@:3}" -f - <<YAML
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: $2}
spec:
  scaleTargetRef: {name: worker}
  pollingInterval: 2
  cooldownPeriod: 2
  maxReplicaCount: 5
  advanced: {horizontalPodAutoscalerConfig: {behavior: {scaleDown: {stabilizationWindowSeconds: 0}}}}
  triggers:
    - type: metrics-api
      metadata: {url: "http://192.0.2.254:8070/$1", valueLocation: length, targetValue: "10"}
YAML
}

# Prints the desired and the ready replicas.
keda_workers() { kubectl get -n "$1" deployment worker -o json | jq -r '"\(.spec.replicas) \(.status.readyReplicas // 0)"'; }

keda_check() {
  local queue=queue-$1 peak=$(($1 + 2))
  keda_set_length "$queue" 0
  kubectl create namespace "$queue"
  eventually created kubectl create -n "$queue" deployment worker --image busybox:soak --replicas 0 -- sleep 86400
  eventually scaledobject keda_scaled_object "$queue" worker
  eventually ScalingDisabled kubectl get -n "$queue" hpa keda-hpa-worker -o 'jsonpath={.status.conditions}'
  eventually denied keda_rival "$queue"

  keda_set_length "$queue" $((peak * 10))
  eventually "^$peak $peak\$" keda_workers "$queue"
  eventually "New size: $peak; reason: external metric" kubectl get events -n "$queue" --field-selector reason=SuccessfulRescale
  prints "\"value\":\"$((peak * 10))\"" kubectl get --raw \
    "/apis/external.metrics.k8s.io/v1beta1/namespaces/$queue/s0-metric-api-length?labelSelector=scaledobject.keda.sh/name=worker"
  keda_set_length "$queue" 20
  eventually '^2 2$' keda_workers "$queue"
  keda_set_length "$queue" 0
  eventually '^0 0$' keda_workers "$queue"
  [ "$1" = 2 ] || return 0

  # The new leader continues the autoscaler of the first round.
  keda_set_length queue-1 20
  eventually '^2 2$' keda_workers queue-1
}

# Succeeds if the webhook rejects a second ScaledObject for the workers. Its failure policy is Ignore, so this is a dry run.
keda_rival() { ! keda_scaled_object "$1" rival --dry-run=server; }

keda_why() { shoal_client why "$@" || true; }

# Without the metrics server, the workers keep their replicas and namespaces can still be deleted.
keda_outage() {
  local server=deployment/keda-metrics-apiserver
  kubectl scale -n keda $server --replicas 0
  eventually 'Deployment keda/keda-metrics-apiserver has no ready pod' keda_why -n queue-1 hpa/keda-hpa-worker
  prints 'requests that need the APIService' keda_why -n keda $server
  keda_set_length queue-1 10
  kubectl delete namespace queue-2 --timeout=300s --request-timeout=0
  prints '^2 2$' keda_workers queue-1
  kubectl scale -n keda $server --replicas 1
  eventually '^1 1$' keda_workers queue-1
}
