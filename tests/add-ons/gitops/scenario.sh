# shellcheck shell=bash
# The Git server and the checks that Flux and Argo CD share. The caller sets $tool, and defines:
#   TOOL_pause            keeps the tool from pruning a restored object
#   TOOL_sync             resumes the tool, and waits until the newest commit is applied and healthy
#   TOOL_notice_drift     makes the tool compare the cluster with Git, unless it watches the cluster
#   TOOL_finds_no_drift   fails if a new comparison finds a difference

gitops_files=tests/add-ons/gitops
declare -gA git_port=([flux]=9418 [argocd]=9419)

# shop_image ADD_ON: a web server whose page is $TEXT
shop_image() {
  # shellcheck disable=SC2016
  PACKAGES=busybox-static add_on_image "$1" shop '{"StopSignal": "SIGKILL",
    "Cmd": ["busybox", "sh", "-c", "echo $TEXT >/tmp/index.html && exec busybox httpd -f -p 8080 -h /tmp"]}'
}

repository() {
  GIT_CONFIG_GLOBAL=/dev/null git -C "${work:?}/repository" -c user.name=soak -c user.email=soak@example.com "$@"
}

# Flux needs Git's smart HTTP protocol.
start_git_server() {
  mkdir -p "$work/repository/shop" "$work/www/cgi-bin"
  repository init -q -b main
  ln -sf "$(git --exec-path)/git-http-backend" "$work/www/cgi-bin/git"
  start_fixture "${tool:?}-git" env GIT_PROJECT_ROOT="$work" GIT_HTTP_EXPORT_ALL=1 \
    busybox httpd -f -p "192.0.2.254:${git_port[$tool]}" -h "$work/www"
}

# connect_repository NAMESPACE: creates the tool's own objects
connect_repository() {
  sed "s|REPOSITORY|\"http://192.0.2.254:${git_port[$tool]}/cgi-bin/git/repository\"|" "$gitops_files/$tool.yaml" >"$work/objects.yaml"
  kubectl create namespace "$tool-shop" --dry-run=client -o yaml >"$work/namespace.yaml"
  eventually shop kubectl apply -n "$1" -f "$work/namespace.yaml" -f "$work/objects.yaml"
}

shop() { kubectl -n "$tool-shop" "$@"; }
shop_page() { curl -fsS --max-time 120 -H "Host: $1.$tool.test" "http://192.0.2.${entry:?}/"; }

# deploy_from_git ROUND FILE...: commits exactly these manifests, and waits for the tool
deploy_from_git() {
  local file
  rm -f "$work"/repository/shop/*
  for file in "${@:2}"; do sed "s/ROUND/$1/; s/TOOL/$tool/" "$gitops_files/$file.yaml" >"$work/repository/shop/$file.yaml"; done
  repository add .
  repository commit -q --allow-empty -m "Deploy $*"
  "${tool}_sync"
}

prune_orders() {
  deploy_from_git "$1" shop
  shop wait --for=delete deployment/orders "pvc/orders-$1" --timeout=300s --request-timeout=0
}

# A pruned claim returns from the trash with its data, and the tool manages it again.
pruning_can_be_undone() {
  shop exec deployment/orders -- busybox sh -c "echo order-$1 >/data/order"
  prune_orders "$1"
  "${tool}_pause"
  shoal_client undo "pvc/orders-$1" -n "$tool-shop"
  deploy_from_git "$1" shop orders
  prints "^order-$1$" shop exec deployment/orders -- busybox cat /data/order
  "${tool}_finds_no_drift"
  # The volume's machine may be the one that is killed.
  prune_orders "$1"
}

drift_is_corrected() {
  shop scale deployment/web --replicas=0
  shop delete secret password
  "${tool}_notice_drift"
  eventually '^1$' shop get deployment web -o 'jsonpath={.spec.replicas}'
  eventually "^round-$1$" shop get secret password -o 'go-template={{.data.password | base64decode}}'
  "${tool}_sync"
}

preview_replicas() { shop get deployment preview -o 'jsonpath={.spec.replicas}'; }

# gitops_check ROUND
gitops_check() {
  deploy_from_git "$1" shop orders
  # In the second round only the ConfigMap has changed, so this needs restart-on-change.
  eventually "^round-$1$" shop_page "web-$1"
  eventually '^0$' preview_replicas
  drift_is_corrected "$1"
  pruning_can_be_undone "$1"
  prints '^0$' preview_replicas
  # Helm applies a chart's replicas like this, without forcing conflicts.
  prints serverside-applied shop apply --server-side --dry-run=server --field-manager=helm -f - \
    <<<'{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "preview"}, "spec": {"replicas": 1}}'
  prints "^preview-$1$" shop_page preview
  # No workload falls asleep while a node is down.
  [ "$1" = 2 ] || eventually '^0$' preview_replicas
}
