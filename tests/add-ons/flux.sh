# shellcheck shell=bash
# Flux's source, kustomize and Helm controllers, with its RBAC rules and NetworkPolicies.

# shellcheck source=tests/add-ons/gitops/scenario.sh
. tests/add-ons/gitops/scenario.sh
flux_controllers=(source-controller kustomize-controller helm-controller)

# Like `flux install --components`, which also clears the address of an absent notification-controller.
flux_manifest() {
  local manifests=${work:?}/flux-manifests name
  cp -rT --no-preserve=mode "$(add_on_source flux2)/manifests" "$manifests"
  sed -i -E '/bases\/(notification-|image-|source-watcher)/d' "$manifests/install/kustomization.yaml"
  for name in "${flux_controllers[@]}"; do
    # The release assets that the bases name are generated from these directories.
    cp -rT --no-preserve=mode "$(add_on_source "$name")/config" "$manifests/bases/$name/config"
    sed -i 's|https://.*crds.yaml|config/crd|; s|https://.*deployment.yaml|config/manager|; s|\(--events-addr=\).*|\1|' \
      "$manifests/bases/$name"/{kustomization,patch}.yaml
  done
  command kubectl kustomize "$manifests/install" | replace_images ghcr.io/fluxcd/source-controller=source-controller \
    ghcr.io/fluxcd/kustomize-controller=kustomize-controller ghcr.io/fluxcd/helm-controller=helm-controller
}

flux_prepare() {
  local name
  build_add_on flux
  for name in "${flux_controllers[@]}"; do
    add_on_image flux "$name" "{\"User\": \"65534:65534\", \"Entrypoint\": [\"/$name\"]}" "${built:?}/bin/flux/$name:$name"
  done
  shop_image flux
  flux_manifest >"$built/manifests/flux.yaml"
}

flux_install() {
  local tool=flux
  kubectl apply --server-side -f "$built/manifests/flux.yaml"
  wait_for_deployments flux-system
  start_git_server
  connect_repository flux-system
}

flux_status() { kubectl get -n flux-system "$1" -o json | jq -r ".status | $2"; }
flux_ready() { flux_status "$1" '.conditions[] | select(.type == "Ready") | "\(.status) \(.message)"'; }

# Like `flux reconcile`.
flux_reconcile() {
  local request=$EPOCHREALTIME
  eventually annotated kubectl annotate -n flux-system "$1" --overwrite "reconcile.fluxcd.io/requestedAt=$request"
  eventually "^$request$" flux_status "$1" .lastHandledReconcileAt
}

flux_suspend() { eventually patched kubectl patch -n flux-system kustomization/shop --type=merge -p "{\"spec\": {\"suspend\": $1}}"; }
flux_pause() { flux_suspend true; }
flux_notice_drift() { flux_reconcile kustomization/shop; }

flux_sync() {
  flux_reconcile gitrepository/shop
  flux_suspend false
  eventually "^True Applied revision: main@sha1:$(repository rev-parse HEAD)" flux_ready kustomization/shop
}

flux_log() { kubectl logs -n flux-system "deployment/$1"; }
flux_last_actions() {
  flux_log kustomize-controller | jq -Rnc '[inputs | fromjson? | select(.msg == "server-side apply completed")] | last.output | ([.[]] | unique), .'
}

flux_finds_no_drift() {
  flux_reconcile kustomization/shop
  prints '^\["unchanged"\]$' flux_last_actions
}

flux_write_chart() {
  install -D -m 644 $gitops_files/chart-templates.yaml "$work/repository/chart/templates/all.yaml"
  printf 'apiVersion: v2\nname: blog\nversion: %s\n' "$1" >"$work/repository/chart/Chart.yaml"
}

# flux_release_has VERSION
flux_release_has() {
  eventually "^True Helm .* succeeded .* blog@$1" flux_ready helmrelease/blog
  prints "^hook of $1$" kubectl logs -n flux-blog job/hook
  eventually "^Blog $1$" kubectl exec -n flux-blog deployment/blog -- busybox cat /tmp/index.html
}

flux_release_drifts() { flux_log helm-controller | awk '/detected changes in cluster state/ { count++ } END { print count + 0 }'; }

flux_release_drift_is_corrected() {
  local drifts
  drifts=$(flux_release_drifts)
  flux_reconcile helmrelease/blog
  prints "^$drifts$" flux_release_drifts
  kubectl scale -n flux-blog deployment/blog --replicas=0
  flux_reconcile helmrelease/blog
  eventually '^1$' kubectl get -n flux-blog deployment/blog -o 'jsonpath={.spec.replicas}'
  eventually "^$((drifts + 1))$" flux_release_drifts
}

# Other namespaces may read the metrics, but not the artifacts.
flux_policies_are_enforced() {
  local address
  address=$(kubectl get -n flux-system endpointslices -l kubernetes.io/service-name=source-controller -o json |
    jq -r 'first(.items[].endpoints[] | select(.conditions.ready)).addresses[0]')
  eventually gotk_reconcile shop exec deployment/web -- busybox wget -qO- "http://$address:8080/metrics"
  fails_with 'timed out\|refused' shop exec deployment/web -- busybox nc -w 3 "$address" 9090
}

flux_check() {
  local tool=flux
  flux_write_chart "$1.0.0"
  gitops_check "$1"
  flux_release_has "$1.0.0"
  flux_release_drift_is_corrected
  flux_policies_are_enforced
}
