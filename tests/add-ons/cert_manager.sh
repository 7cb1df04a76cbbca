# shellcheck shell=bash
# Helm installs cert-manager's chart. Pebble validates its HTTP-01 challenges through Shoal's proxy, while Shoal's own ACME
# client is on too. Only cert-manager uses RSA keys, which shows who ordered a certificate.

cert_manager_fixtures=192.0.2.254

cert_manager_prepare() {
  local program source
  build_add_on cert_manager
  for program in controller webhook cainjector acmesolver startupapicheck; do
    add_on_image cert_manager cert-manager-$program "{\"User\": \"1000\", \"Entrypoint\": [\"/$program\"]}" \
      "${built:?}/bin/cert_manager/$program:/$program"
  done
  [ -x "$built/helm/bin/helm" ] || micromamba create -qy -p "$built/helm" -c conda-forge kubernetes-helm=4
  source=$(add_on_source cert-manager)
  ln -sfn "$source/deploy/charts/cert-manager" "$built/cert-manager-chart"
  # The same objects, for clusters that are set up without Helm.
  {
    printf 'apiVersion: v1\nkind: Namespace\nmetadata: {name: cert-manager}\n'
    cert_manager_helm template --no-hooks
  } >"$built/manifests/cert_manager.yaml"
}

# cert_manager_helm COMMAND [FLAG...]
cert_manager_helm() {
  "$built/helm/bin/helm" "$@" cert-manager "$(realpath "$built/cert-manager-chart")" -n cert-manager -f - <<YAML
crds: {enabled: true}
image: {repository: cert-manager-controller, tag: soak}
webhook: {image: {repository: cert-manager-webhook, tag: soak}}
cainjector: {image: {repository: cert-manager-cainjector, tag: soak}}
acmesolver: {image: {repository: cert-manager-acmesolver, tag: soak}}
startupapicheck: {image: {repository: cert-manager-startupapicheck, tag: soak}}
# Only Pebble's DNS server knows the test's hosts.
extraArgs: ["--acme-http01-solver-nameservers=$cert_manager_fixtures:8053"]
YAML
}

cert_manager_install() {
  local setting
  cert_manager_start_pebble
  cert_manager_helm upgrade --install --create-namespace --wait --timeout 10m --kube-apiserver "https://192.0.2.${entry:?}:6443"
  eventually applied cert_manager_apply_issuer
  eventually True kubectl get clusterissuer pebble
  for setting in directory=https://$cert_manager_fixtures:14000/dir "ca_file=${work:?}/api.crt" email=admin@shop.test; do
    shoal_client config set "acme.$setting"
  done
  # Nothing falls asleep while a node is down, so the backend of the second round does so now.
  cert_manager_add_backend sites-1
  cert_manager_add_backend sites-2
}

cert_manager_start_pebble() {
  local host=$cert_manager_fixtures
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble \
    -addext "subjectAltName=IP:$host" -keyout "$work/api.key" -out "$work/api.crt" 2>/dev/null
  jq -n --arg host $host --arg work "$work" '{pebble: {
    listenAddress: "\($host):14000", managementListenAddress: "\($host):15000", httpPort: 80, tlsPort: 443,
    certificate: "\($work)/api.crt", privateKey: "\($work)/api.key"}}' >"$work/pebble.json"
  start_fixture pebble-dns pebble-challtestsrv -dns01 $host:8053 -management $host:8055 -http01 '' -https01 '' -tlsalpn01 '' -defaultIPv6 ''
  start_fixture pebble env PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 PEBBLE_WFE_NONCEREJECT=0 \
    pebble -config "$work/pebble.json" -dnsserver $host:8053
  eventually CERTIFICATE curl -fsS -m 10 --cacert "$work/api.crt" https://$host:15000/roots/0
  cp "$work/output" "$work/root.crt"
}

cert_manager_apply_issuer() {
  kubectl apply --server-side -f - <<YAML
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata: {name: pebble}
spec:
  acme:
    server: https://$cert_manager_fixtures:14000/dir
    caBundle: $(base64 -w0 "$work/api.crt")
    privateKeySecretRef: {name: pebble-account}
    solvers: [{http01: {ingress: {ingressClassName: shoal}}}]
YAML
}

# cert_manager_add_site NAMESPACE NAME ANNOTATIONS: an Ingress for NAME.NAMESPACE.test
cert_manager_add_site() {
  kubectl apply -n "$1" -f - <<YAML
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: $2, annotations: {$3}}
spec:
  ingressClassName: shoal
  tls: [{hosts: [$2.$1.test], secretName: $2-tls}]
  rules:
    - host: $2.$1.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
YAML
}

# cert_manager_fetch URL [FLAG...]: verifies the certificate, and prints the status and the algorithm of the key
cert_manager_fetch() {
  curl -sS -m 30 -o /dev/null -w '%{http_code}\n%{certs}' --cacert "$work/root.crt" --connect-to "::192.0.2.$entry:" "$@" |
    awk -F: 'NR == 1 { status = $0 } $1 == "Public Key Algorithm" && !key { key = $2 } END { print status, key }'
}

# The backend sleeps, so the challenges must not depend on it.
cert_manager_add_backend() {
  eventually created kubectl create namespace "$1"
  eventually created kubectl create -n "$1" deployment web --image shoal.local/toolbox -- http-echo
  eventually exposed kubectl expose -n "$1" deployment web --port 8080
  eventually annotated kubectl annotate -n "$1" deployment web shoal.dev/sleep-after=10s
  eventually '^0$' kubectl get -n "$1" deployment web -o 'jsonpath={.spec.replicas}'
}

cert_manager_check() {
  local namespace=sites-$1 nginx=nginx.ingress.kubernetes.io site
  local guarded="cert-manager.io/cluster-issuer: pebble, $nginx/force-ssl-redirect: 'true', $nginx/auth-type: basic, $nginx/auth-secret: users"
  curl -fsS -m 10 -d "{\"ip\": \"192.0.2.$entry\"}" http://$cert_manager_fixtures:8055/set-default-ipv4
  kubectl create -n "$namespace" secret generic users --from-literal "auth=ada:$(openssl passwd -apr1 secret)"
  # The solver's route is in an Ingress of its own for the first site, and in the site's Ingress for the second.
  cert_manager_add_site "$namespace" separate "$guarded"
  cert_manager_add_site "$namespace" edited "$guarded, acme.cert-manager.io/http01-edit-in-place: 'true'"
  cert_manager_add_site "$namespace" automatic ''
  for site in {separate,edited}."$namespace".test; do
    eventually '^401 rsa' cert_manager_fetch "https://$site/"
    prints '^308' cert_manager_fetch "http://$site/"
  done
  prints '^0$' kubectl get -n "$namespace" deployment web -o 'jsonpath={.spec.replicas}'
  eventually '^200 rsa' cert_manager_fetch "https://separate.$namespace.test/" -u ada:secret
  eventually '^200 id-ecPublicKey' cert_manager_fetch "https://automatic.$namespace.test/"
  prints '^automatic-tls$' kubectl get -n "$namespace" secrets -l shoal.dev/acme -o 'jsonpath={.items[*].metadata.name}'

  # cert-manager takes over the Secret that Shoal wrote.
  kubectl annotate -n "$namespace" ingress automatic cert-manager.io/cluster-issuer=pebble
  eventually '^200 rsa' cert_manager_fetch "https://automatic.$namespace.test/"
  eventually 'No resources' kubectl get -n "$namespace" pods,services,ingresses -l acme.cert-manager.io/http01-solver
  prints '^401 rsa' cert_manager_fetch https://separate.sites-1.test/
}
