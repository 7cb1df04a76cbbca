# shellcheck shell=bash
# Kyverno validates, mutates, generates, reports and deletes. Then its webhook hangs, and loses its only pod.

kyverno_admission=(-n kyverno -l app.kubernetes.io/component=admission-controller)

kyverno_prepare() {
  local program images=()
  build_add_on kyverno
  for program in kyverno kyvernopre {background,cleanup,reports}-controller; do
    add_on_image kyverno "$program" "{\"Entrypoint\": [\"/$program\"], \"User\": \"65532\"}" "${built:?}/bin/kyverno/$program:/$program"
    images+=("reg.kyverno.io/kyverno/$program=$program")
  done
  replace_images "${images[@]}" <"$(add_on_source kyverno)/config/install-latest-testing.yaml" >"$built/manifests/kyverno.yaml"
}

kyverno_install() {
  kubectl apply --server-side -f "$built/manifests/kyverno.yaml"
  wait_for_deployments kyverno
}

# kyverno_workload NAMESPACE NAME
kyverno_workload() { kubectl create deployment -n "$1" "$2" --image busybox:soak -- sh -c 'env; exec httpd -f'; }
# kyverno_try_pod NAMESPACE [FLAG...]: prints the admitted pod or the rejection
kyverno_try_pod() { kubectl run -n "$1" trial --image busybox:soak --dry-run=server -o yaml "${@:2}" || true; }
kyverno_try_class() { kubectl create priorityclass guarded-class --dry-run=server "$@" || true; }
kyverno_why() { ! shoal_client why "$@"; }

kyverno_check() {
  local namespace=guarded-$1 generated
  sed "s/ROUND/$1/g" tests/add-ons/kyverno-policies.yaml >"${work:?}/policies.yaml"
  eventually applied kubectl apply --server-side -f "$work/policies.yaml"
  eventually true kubectl get generatingpolicy "defaults-$1" -o 'jsonpath={.status.conditionStatus.ready}'
  kubectl apply -f - <<<"---
{apiVersion: v1, kind: Namespace, metadata: {name: $namespace, labels: {policies: enforced}}}"
  kubectl create configmap -n "$namespace" expired

  eventually "denied the request.*round $1 requires the label app" kyverno_try_pod "$namespace"
  eventually "round $1 requires a description" kyverno_try_class
  prints created kyverno_try_class --description batch

  eventually "value: round-$1" kyverno_try_pod "$namespace" --labels app=trial
  kyverno_workload "$namespace" web
  eventually "^INJECTED=round-$1" kubectl logs -n "$namespace" deployment/web

  generated=(-n "$namespace" configmap "defaults-$1")
  eventually "owner: $namespace" kubectl get "${generated[@]}" -o yaml
  kubectl delete "${generated[@]}" --wait=false
  eventually "owner: $namespace" kubectl get "${generated[@]}" -o yaml

  eventually pass kubectl get -n "$namespace" policyreports -o 'jsonpath={.items[*].results[?(@.policy=="require-app")].result}'
  eventually 'No resources found' kubectl get -n "$namespace" configmaps --field-selector metadata.name=expired
}

# kyverno_hung COMMAND...: stops the webhook's process, which its liveness probe may have restarted, and runs the command
kyverno_hung() {
  local uid
  for uid in $(kubectl get pods "${kyverno_admission[@]}" -o 'jsonpath={.items[*].metadata.uid}'); do
    find /sys/fs/cgroup -path "*$uid*" -name cgroup.procs -exec cat {} +
  done | sort -u | xargs ps -o pid=,comm= -p | awk '$2 == "kyverno" { print $1 }' | xargs kill -STOP
  "$@"
}

# Kyverno removes its webhooks if it is scaled to zero, so a quota keeps its pod from being replaced.
kyverno_outage() {
  kubectl create quota -n kyverno outage --hard pods=0
  kubectl create namespace unguarded
  prints 'failed calling webhook.*deadline exceeded' kyverno_hung kyverno_try_pod guarded-2 --labels app=trial
  kubectl scale -n guarded-2 deployment/web --replicas 3
  kyverno_workload unguarded web
  eventually '^1$' kyverno_hung kubectl get -n unguarded deployment/web -o 'jsonpath={.status.readyReplicas}'
  eventually 'failed calling webhook.*kyverno' kyverno_hung kyverno_why -n guarded-2 deployment/web

  kubectl delete pods "${kyverno_admission[@]}" --grace-period 1 --wait=false
  eventually 'failed calling webhook.*no endpoints' kyverno_try_pod guarded-2 --labels app=trial
  eventually 'Deployment kyverno/kyverno-admission-controller has no ready pod' kyverno_why -n guarded-2 deployment/web
  cat "$work/output"
  eventually 'requests that need the webhook' kyverno_why -n kyverno deployment/kyverno-admission-controller
  cat "$work/output"

  kyverno_widen_webhook
  kyverno_controllers_continue
  prints '^1$' kubectl get -n guarded-2 deployment/web -o 'jsonpath={.status.replicas}'

  kubectl delete quota -n kyverno outage
  eventually '^1$' kubectl get deployments "${kyverno_admission[@]}" -o 'jsonpath={.items[0].status.readyReplicas}'
  kubectl delete validatingwebhookconfiguration widened
  eventually '^3$' kubectl get -n guarded-2 deployment/web -o 'jsonpath={.status.readyReplicas}'
  prints '^round-2 round-2 round-2$' kubectl get -n guarded-2 pods -o 'jsonpath={.items[*].spec.containers[0].env[0].value}'
  shoal_client why -n guarded-2 deployment/web
}

# Sends Kyverno what a careless configuration would: the nodes, endpoints and statuses of the cluster.
kyverno_widen_webhook() {
  kubectl get validatingwebhookconfiguration kyverno-resource-validating-webhook-cfg -o json | jq '
    (.webhooks[] | select(.name == "validate.kyverno.svc-fail") | {clientConfig, sideEffects, admissionReviewVersions}) as $base |
    def hook($name; $namespaces; $resources): $base + {
      name: "\($name).example.com",
      namespaceSelector: {matchExpressions: [{key: "kubernetes.io/metadata.name", operator: "In", values: $namespaces}]},
      rules: [{apiGroups: ["*"], apiVersions: ["*"], operations: ["CREATE", "UPDATE"], resources: $resources}]};
    {apiVersion, kind, metadata: {name: "widened"}, webhooks: [
      hook("own"; ["kyverno"]; ["endpointslices", "*/status"]),
      hook("cluster"; ["unguarded", "kube-node-lease"]; ["nodes", "leases", "endpointslices", "*/status", "*/finalize"])]}' |
    kubectl create -f -
}

# Scheduling, statuses, endpoints, quota, eviction, garbage collection and namespace deletion.
kyverno_controllers_continue() {
  local pod address
  kubectl create quota -n unguarded pods --hard pods=5
  kubectl expose -n unguarded deployment/web --port 80
  eventually '^1$' kubectl get -n unguarded quota pods -o 'jsonpath={.status.used.pods}'
  pod=$(kubectl get -n unguarded pods -o 'jsonpath={.items[0].metadata.name}')
  kubectl create --raw "/api/v1/namespaces/unguarded/pods/$pod/eviction" -f - \
    <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$pod\"}}"
  eventually 'No resources found' kubectl get -n unguarded pods --field-selector "metadata.name=$pod"
  kubectl scale -n unguarded deployment/web --replicas 2
  eventually '^2$' kubectl get -n unguarded deployment/web -o 'jsonpath={.status.readyReplicas}'
  address=$(kubectl get -n unguarded service web -o 'jsonpath={.spec.clusterIP}')
  eventually 404 on "${entry:?}" curl -s -m 5 "http://$address"
  kubectl delete -n unguarded deployment/web
  eventually '^0$' kubectl get -n unguarded quota pods -o 'jsonpath={.status.used.pods}'
  kubectl delete namespace unguarded --timeout=600s --request-timeout=0
  prints ' Ready' kubectl get node "n$entry"
}
