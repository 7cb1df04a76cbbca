#!/usr/bin/env bash
# Uses the commands of the client-only binary, the first argument, against the cluster of $KUBECONFIG.
set -euo pipefail
shoal=$1
work=$(mktemp -d)
background=()
trap 'kill "${background[@]}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"

# prints TEXT ARGUMENT...: the client succeeds and prints the text
prints() {
  if "$shoal" "${@:2}" >output 2>&1 && grep -q -- "$1" output; then return; fi
  echo "shoal ${*:2} failed, or did not print '$1':"
  cat output
  return 1
}
download() { curl -sS --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused "$@"; }

mkdir root
cp "$(command -v busybox)" root
echo 'pushed page' >root/index.html
echo '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "notes"}, "data": {"text": "kept"}}' >root/notes.json
tar -C root -cf layer.tar .
jq -n --arg architecture "$(dpkg --print-architecture)" --arg layer "sha256:$(sha256sum <layer.tar | cut -c1-64)" \
  '{os: "linux", $architecture, rootfs: {type: "layers", diff_ids: [$layer]}}' >config.json
echo '[{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cz manifest.json config.json layer.tar | prints 'sent 1 of 1 layers' image push -
prints shoal.local/default/app:1 image list --pushed

cat >compose.yaml <<'EOF'
name: shop
services:
  web:
    image: shoal.local/default/app:1
    command: [/busybox, httpd, -f, -vv, -p, "8000"]
    stop_grace_period: 1s
EOF
prints web compose up
prints web compose ps
prints 'pushed page' compose exec -T web /busybox cat /index.html
deployment=$("$shoal" get deployments -o name)
prints app:1 describe "$deployment"
prints web why "$deployment"

"$shoal" port-forward "$deployment" 18000:8000 &
background+=($!)
[ "$(download http://127.0.0.1:18000/)" = 'pushed page' ]
prints response:200 compose logs

"$shoal" dashboard --no-open --port 19780 >url &
background+=($!)
download --output /dev/null http://127.0.0.1:19780/
download --fail --location --cookie-jar cookies --compressed "$(grep -om1 'http://[^ ]*' url)" | grep -ci '<html'

prints notes plan -f root/notes.json
no_proxy='*' prints notes apply -f http://127.0.0.1:18000/notes.json
prints deleted delete configmap/notes
prints notes undo configmap/notes
prints kept get configmap/notes -o yaml
prints web compose down
prints removed image rm --pushed app:1

if "$shoal" up --help 2>refusal; then exit 1; fi
grep 'needs the full binary' refusal
