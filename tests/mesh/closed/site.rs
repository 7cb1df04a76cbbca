//! One HTTPS site on three nodes, tried from another machine, from a pod and as a user of its namespace.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use crate::mesh::encryption::capture::Capture;
use crate::mesh::encryption::traffic::MARKER;
use crate::mesh::harness::process::ip;
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// The address of a stand-in on the fourth machine.
const LINK_LOCAL: &str = "169.254.77.7";
const OBJECTS: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: private}
spec:
  podSelector: {matchLabels: {app: admin}}
  ingress: [{from: [{podSelector: {}}]}, {from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: mail}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: mail, labels: {kubernetes.io/service-name: mail}}
addressType: IPv4
ports: [{port: 8077}]
endpoints: [{addresses: [$OUTSIDE]}]
";

struct Site<'a> {
    /// The node that visitors use. The site's pod is on another.
    node: &'a Machine,
    outside: &'a Machine,
}

#[test]
fn site_with_default_settings_leaks_nothing() {
    let segment = Segment::new();
    let nodes = Machine::cluster(&segment, 3, |_| {});
    let mut outside = Machine::new(&segment, "outside", "hollow");
    let site = Site { node: &nodes[0], outside: &outside };
    let [chain, key] = segment.certificate("site.test");
    nodes[1].serve("web");
    nodes[2].serve("admin");
    site.serve_outside();
    site.node.apply(&OBJECTS.replace("$OUTSIDE", &outside.ip.to_string()));
    let basic =
        ["type=basic", "secret=users"].map(|one| format!("--annotation=nginx.ingress.kubernetes.io/auth-{one}"));
    for line in [
        "expose pod web --port=8080 --type=LoadBalancer",
        "expose pod admin --port=8080",
        &format!("create secret tls site --cert={chain} --key={key}"),
        "create secret generic users --from-literal=auth=jane:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
        "create ingress site --rule=site.test/*=web:8080,tls=site",
        &format!("create ingress admin --rule=site.test/admin*=admin:8080,tls=site {}", basic.join(" ")),
        "create ingress mail --rule=mail.test/*=mail:80",
    ] {
        site.kubectl(line).unwrap();
    }

    site.redirects_and_encrypts(&segment, &chain);
    site.keeps_clients_apart();
    site.keeps_its_addresses_private();
    site.holds_a_user_to_the_namespace();
    site.keeps_a_user_from_the_loopback_services_of_a_node();
    site.keeps_pods_from_link_local_addresses();

    let backup = segment.dir().join("backup");
    assert!(site.node.try_shoal(&["backup", backup.to_str().unwrap()]).unwrap_err().contains("--plain"));
    assert!(!backup.exists());
    let status = site.node.shoal(&["status", "--check"]);
    assert!(status.contains("Exempt    network.routed_from admits"), "{status}");

    outside.join(&nodes[0], &nodes[0].token(&["--ttl", "48h"]));
    outside.wait_ready();
    assert_eq!(nodes[0].field("node/outside", r".metadata.labels.shoal\.dev/control"), "false");
    assert!(nodes[0].data.join("pki/ca.key").exists() && !outside.data.join("pki/ca.key").exists());
}

impl Site<'_> {
    fn redirects_and_encrypts(&self, segment: &Segment, chain: &str) {
        let resolve = format!("site.test:443:{}", self.node.ip);
        let cookie = format!("session={MARKER}cookie.");
        let secure = ["--cacert", chain, "--resolve", &resolve, "--cookie", &cookie];
        let capture = Capture::start(segment, self.outside);
        self.expect(&[&secure[..], &["https://site.test/"]].concat(), "200");
        self.expect(&[&secure[..], &["https://site.test/admin"]].concat(), "401");
        self.expect(&[&secure[..], &["--user", "jane:password", "https://site.test/admin"]].concat(), "200");
        capture.assert_encrypted();
        for path in ["", "admin"] {
            self.expect(&["-H", "Host: site.test", &format!("http://{}/{path}", self.node.ip)], "308");
        }
    }

    fn keeps_clients_apart(&self) {
        let url = format!("http://{}/", self.node.ip);
        let anonymous = ["-H", "Host: mail.test", &url];
        self.expect(&anonymous, "401");
        self.expect(&[&anonymous[..], &["-H", "Authorization: NTLM abc"]].concat(), "200");
        for _ in 0..8 {
            assert_eq!(self.status(&anonymous).unwrap(), "401");
        }
        assert_eq!(self.status(&["-H", "Host:", &url]).unwrap(), "400");
    }

    fn keeps_its_addresses_private(&self) {
        let addresses = [("pod/web", ".status.podIP"), ("service/web", ".spec.clusterIP")];
        let urls = addresses.map(|(object, path)| {
            let address = self.node.field(object, path);
            ip(&format!("-n {} route add {address} via {}", self.outside.namespace(), self.node.ip));
            assert_eq!(self.node.fetch("admin", &format!("{address}:8080")).unwrap(), "web");
            format!("http://{address}:8080/")
        });
        for url in &urls {
            assert!(self.status(&[url]).is_err(), "{url}");
        }
        self.node.shoal(&["config", "set", "network.routed_from", &self.outside.ip.to_string()]);
        for url in &urls {
            self.expect(&[url], "200");
        }

        let url = format!("http://{}:{}/", self.node.ip, self.node.field("service/web", ".spec.ports[0].nodePort"));
        self.expect(&[&url], "200");
        self.kubectl(r#"patch service web -p {"spec":{"loadBalancerSourceRanges":["198.51.100.0/24"]}}"#).unwrap();
        wait_until("the node port is closed", PATIENCE, || same(self.status(&[&url]).is_ok(), false));
    }

    fn holds_a_user_to_the_namespace(&self) {
        self.kubectl("create namespace blog").unwrap();
        self.kubectl("create rolebinding jane -n blog --clusterrole=edit --user=jane").unwrap();
        let as_jane = |line: &str| self.kubectl(&format!("-n blog --as=jane {line}"));
        let run = "run shell --image=shoal.local/toolbox --dry-run=server";
        wait_until("an ordinary pod is admitted", PATIENCE, || as_jane(run));
        let host = r#"--overrides={"spec":{"volumes":[{"name":"host","hostPath":{"path":"/"}}]}}"#;
        let label = "pod-security.kubernetes.io/enforce";
        let refusal = as_jane(&format!("{run} {host}")).unwrap_err();
        assert!(refusal.contains(label), "{refusal}");
        assert!(as_jane(&format!("label namespace blog {label}=privileged")).unwrap_err().contains("forbidden"));

        for (name, status) in [("web", "200"), ("admin", "403")] {
            as_jane(&format!("create service externalname {name} --external-name={name}.default.svc.cluster.local"))
                .unwrap();
            as_jane(&format!("create ingress {name} --rule={name}.blog.test/*={name}:8080")).unwrap();
            self.expect(&["-H", &format!("Host: {name}.blog.test"), &format!("http://{}/", self.node.ip)], status);
        }
    }

    fn keeps_a_user_from_the_loopback_services_of_a_node(&self) {
        let run = |name: &str, spec: &str| {
            let spec = format!(r#"{{"spec":{{"nodeName":"{}",{spec}}}}}"#, self.node.name);
            let run =
                format!("-n tools run {name} --image=shoal.local/toolbox --override-type=strategic --overrides={spec}");
            wait_until("a pod", PATIENCE, || self.kubectl(&format!("{run} -- sleep forever")));
        };
        self.kubectl("create namespace tools").unwrap();
        run("exporter", r#""hostNetwork":true"#);
        self.kubectl("-n tools wait --for=condition=Ready pod/exporter").unwrap();
        self.kubectl("create rolebinding jane -n tools --clusterrole=edit --user=jane").unwrap();
        wait_until("the label", PATIENCE, || {
            same(
                self.kubectl(r"get namespace tools -o=jsonpath={.metadata.labels.shoal\.dev/delegated}")?,
                "true".into(),
            )
        });
        let refusal = self.kubectl("-n tools --as=jane port-forward pod/exporter :9911").unwrap_err();
        assert!(refusal.contains("portforward needs a cluster-wide permission"), "{refusal}");

        let listener = self.node.inside(|| TcpListener::bind("127.0.0.1:9911")).unwrap();
        run(
            "local",
            r#""containers":[{"name":"local","ports":[{"containerPort":80,"hostPort":9911,"hostIP":"127.0.0.1"}]}]"#,
        );
        wait_until("the pod does not start", PATIENCE, || {
            same(self.kubectl("-n tools get events")?.contains("listens on host port 127.0.0.1:9911"), true)
        });
        drop(listener);
        self.kubectl("-n tools wait --for=condition=Ready pod/local").unwrap();
    }

    fn keeps_pods_from_link_local_addresses(&self) {
        self.node.serve("client");
        ip(&format!("-n {} address add {LINK_LOCAL}/32 dev lo", self.outside.namespace()));
        ip(&format!("-n {} route add {LINK_LOCAL} via {}", self.node.namespace(), self.outside.ip));
        let target = format!("{LINK_LOCAL}:8077/open");
        let refusal = self.node.fetch("client", &target).unwrap_err();
        assert!(refusal.contains("refused"), "{refusal}");
        self.kubectl("label namespace default shoal.dev/allow-link-local=true").unwrap();
        wait_until("the label admits the pod", PATIENCE, || self.node.fetch("client", &target));
    }

    /// Starts a server on the fourth machine that authenticates connections, as with NTLM. The path `/open` is public.
    fn serve_outside(&self) {
        let listener = self.outside.inside(|| TcpListener::bind(("0.0.0.0", 8077))).unwrap();
        let serve = |mut stream: TcpStream| {
            let (mut is_admitted, mut is_last) = (false, false);
            for line in BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok) {
                is_last |= line.starts_with("GET /open");
                is_admitted |= is_last || line.to_lowercase().starts_with("authorization: ntlm");
                if line.is_empty() {
                    let status = if is_admitted { "200 OK" } else { "401 Unauthorized" };
                    let _ = stream.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").as_bytes());
                    if is_last {
                        break;
                    }
                }
            }
        };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || serve(stream));
            }
        });
    }

    fn kubectl(&self, line: &str) -> Result<String, String> {
        self.node.try_kubectl(&line.split(' ').collect::<Vec<_>>())
    }

    /// The status code that the fourth machine gets.
    fn status(&self, arguments: &[&str]) -> Result<String, String> {
        let fixed = ["-sS", "--noproxy", "*", "--connect-timeout", "2", "-m", "5", "-o/dev/null", "-w", "%{http_code}"];
        self.outside.run("curl", &[&fixed[..], arguments].concat())
    }

    fn expect(&self, arguments: &[&str], status: &str) {
        wait_until(&format!("{status} for {arguments:?}"), PATIENCE, || same(self.status(arguments)?.as_str(), status));
    }
}
