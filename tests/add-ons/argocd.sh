# shellcheck shell=bash
# Argo CD from core-install.yaml; the full manifest also needs Dex. conda-forge's argocd-cli is the program of all its
# components. ARGO_CD_SOURCE names a checkout of the release, which is cloned otherwise.

# shellcheck source=tests/add-ons/gitops/scenario.sh
. tests/add-ons/gitops/scenario.sh
argocd_version=3.4.3

argocd_prepare() {
  local cache=${built:?}/argocd-$argocd_version source component
  source=${ARGO_CD_SOURCE:-$cache/source}
  [ -d "$source" ] || git clone -q --depth 1 --branch "v$argocd_version" https://github.com/argoproj/argo-cd "$source"
  [ -x "$cache/conda/bin/argocd" ] || micromamba create -qy -p "$cache/conda" -c conda-forge --no-deps "argocd-cli=$argocd_version"
  for component in application-controller applicationset-controller repo-server; do
    [ -L "$cache/conda/bin/argocd-$component" ] || ln -s argocd "$cache/conda/bin/argocd-$component"
  done
  # With all their dependencies, Git and gpg-agent would bring Perl, GTK and Qt.
  ALONE='git gpg-agent' PACKAGES='libcurl3-gnutls libexpat1 libpcre2-8-0 tini dash coreutils gpg libnpth0' add_on_image argocd argocd \
    '{"User": "999", "Entrypoint": ["tini", "--"],
      "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", "HOME=/home/argocd", "USER=argocd", "GRPC_ENABLE_TXT_SERVICE_CONFIG=false"]}' \
    "$cache/conda/bin:usr/local/bin" "$source/hack/gpg-wrapper.sh:usr/local/bin/gpg-wrapper.sh"
  ALONE=redis-server PACKAGES=redis-tools add_on_image argocd redis '{"Entrypoint": ["redis-server"]}'
  shop_image argocd
  replace_images quay.io/argoproj/argocd=argocd public.ecr.aws/docker/library/redis=redis \
    <"$source/manifests/core-install.yaml" >"$built/manifests/argocd.yaml"
}

argocd_install() {
  local tool=argocd
  kubectl create namespace argocd --dry-run=client -o yaml | kubectl apply -f -
  kubectl apply --server-side -n argocd -f "$built/manifests/argocd.yaml"
  wait_for_deployments argocd
  start_git_server
  connect_repository argocd
}

argocd_application() { kubectl get -n argocd application shop -o json | jq -r "$1"; }
argocd_annotate() { eventually shop kubectl annotate -n argocd application shop --overwrite "argocd.argoproj.io/$1"; }
argocd_pause() { argocd_annotate skip-reconcile=true; }
argocd_notice_drift() { :; }

# The controller removes the annotation after the comparison.
argocd_refresh() {
  argocd_annotate refresh=normal
  argocd_annotate skip-reconcile-
  eventually '^null$' argocd_application '.metadata.annotations["argocd.argoproj.io/refresh"]'
}

argocd_sync() {
  argocd_refresh
  eventually "^$(repository rev-parse HEAD) Synced Healthy Succeeded null" argocd_application \
    '.status | "\(.sync.revision) \(.sync.status) \(.health.status) \(.operationState.phase) \(.conditions) \(.operationState.message)"'
}

argocd_finds_no_drift() {
  local last_sync
  last_sync=$(argocd_application .status.operationState.startedAt)
  argocd_refresh
  prints "^Synced $last_sync$" argocd_application '.status | "\(.sync.status) \(.operationState.startedAt)"'
}

# As in Kubernetes, a StatefulSet's pod is not replaced until an administrator confirms that it no longer runs.
argocd_release_controller() {
  local pod=argocd-application-controller-0 node
  node=$(kubectl get -n argocd pod $pod --ignore-not-found -o 'jsonpath={.spec.nodeName}')
  [[ -n $node && $(kubectl get node "$node") == *NotReady* ]] || return 0
  kubectl delete -n argocd pod $pod --force --ignore-not-found
}

argocd_check() {
  argocd_release_controller
  tool=argocd gitops_check "$1"
}
