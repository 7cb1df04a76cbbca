//! Turns the HelmCharts of k3s into plain Helm releases.
//!
//! k3s-io/helm-controller runs Helm in a Job, so the release already exists and holds the merged values of the HelmChart and
//! its HelmChartConfig. The printed command reuses them, and therefore contains no value.

use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};
use crate::report::ImportReport;
use serde_json::{Map, Value, json};
use shoal_kube::json::{at, is_true, text};
use shoal_model::ObjectKey;

const CHARTS: &str = "helmcharts.helm.cattle.io";
const CONFIGS: &str = "helmchartconfigs.helm.cattle.io";
/// The URL at which k3s serves its directory `server/static`.
const STATIC_URL: &str = "https://%{KUBERNETES_API}%/static/";

/// The `helm upgrade` command for one HelmChart.
struct Upgrade<'a> {
    name: &'a str,
    /// The namespace of the release.
    namespace: &'a str,
    /// Commands that create the files which Helm reads, each followed by `&&`.
    preparation: String,
    arguments: Vec<String>,
    /// Sentences about the manual steps.
    hints: String,
    /// Files that only the HelmChart holds. They are saved in a ConfigMap.
    files: Map<String, Value>,
}

/// Removes HelmCharts, HelmChartConfigs and the controller's objects, and reports the command for each imported release.
pub fn translate(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    for (key, chart) in of_resource(context.source, CHARTS) {
        let was_selected = objects.remove(key).is_some();
        remove_controller_objects(key, objects, report);
        let spec = at(chart, "/spec");
        let namespace = Some(text(spec, "/targetNamespace")).filter(|name| !name.is_empty()).unwrap_or(&key.namespace);
        let Some(status) = release_status(objects, spec, namespace, &key.name) else {
            if was_selected {
                let problem = format!("no Helm release of this name is imported into the namespace {namespace}");
                report.warning(
                    key,
                    format!("{problem}; if you need the chart, save its values and install it with Helm"),
                );
            }
            continue;
        };
        if status != "deployed" {
            report
                .warning(key, format!("the last revision of its release is {status:?}; check it with `helm history`"));
        }
        let upgrade = Upgrade::new(key, spec, namespace, objects);
        report.translated(key, upgrade.describe(spec));
        if !upgrade.files.is_empty() {
            let name = upgrade.config_map_name();
            let metadata = json!({ "name": name, "namespace": namespace });
            let files = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": upgrade.files });
            objects.entry(object_key("configmaps", namespace, &name)).or_insert(files);
        }
        let config = object_key(CONFIGS, &key.namespace, &key.name);
        if objects.remove(&config).is_some() {
            report.translated(&config, "its values are part of the Helm release; `helm get values` shows them");
        }
    }
    for (key, _) in of_resource(context.source, CONFIGS) {
        if objects.remove(key).is_some() {
            report.warning(key, "left out with the chart's release; check whether Shoal needs any of its settings");
        }
    }
}

impl<'a> Upgrade<'a> {
    fn new(key: &'a ObjectKey, spec: &Value, namespace: &'a str, objects: &ClusterObjects) -> Self {
        let mut upgrade = Self {
            name: &key.name,
            namespace,
            preparation: String::new(),
            arguments: vec![quote(&key.name)],
            hints: String::new(),
            files: Map::new(),
        };
        if !text(spec, "/chartContent").is_empty() {
            let file = upgrade.save_file("tgz", text(spec, "/chartContent"), " | base64 -d");
            upgrade.arguments.push(file);
        } else if let Some(path) = text(spec, "/chart").strip_prefix(STATIC_URL) {
            let original = format!("/var/lib/rancher/k3s/server/static/{path}");
            upgrade.hints += &format!(" Copy {original} from the k3s server before you uninstall k3s.");
            upgrade.arguments.push(quote(&format!("./{}", path.rsplit('/').next().unwrap_or(path))));
        } else {
            upgrade.add_repository(spec);
            upgrade.add_access(spec, &key.namespace, objects);
        }
        upgrade.add_option("--namespace", namespace);
        upgrade.add_option("--timeout", text(spec, "/timeout"));
        upgrade
    }

    fn describe(&self, spec: &Value) -> String {
        let Self { namespace, name, hints, preparation, .. } = self;
        let driver = if uses_config_maps(spec) { "HELM_DRIVER=configmap " } else { "" };
        format!(
            "becomes the plain Helm release {namespace}/{name}.{hints} Upgrade it with: \
             {preparation}{driver}helm upgrade {} --reset-then-reuse-values",
            self.arguments.join(" ")
        )
    }

    fn add_repository(&mut self, spec: &Value) {
        let chart = without_credentials(text(spec, "/chart"));
        let repository = without_credentials(text(spec, "/repo"));
        if chart != text(spec, "/chart") || repository != text(spec, "/repo") {
            self.hints += " Add the credentials or query of the HelmChart's URL, which are not shown.";
        }
        // Helm must not read the name as a flag.
        self.arguments.push(quote(chart.trim_start_matches('-')));
        if !chart.contains("://") {
            self.add_option("--repo", &repository);
            if repository.is_empty() {
                self.hints += " The HelmChart names no repository URL, so run `helm repo add` first.";
            }
        }
        self.add_option("--version", text(spec, "/version"));
        if text(spec, "/version").is_empty() && (chart.starts_with("oci://") || !chart.contains("://")) {
            self.hints += " The HelmChart names no version, so the command installs the latest.";
        }
        for (field, flag) in [
            ("/insecureSkipTLSVerify", "--insecure-skip-tls-verify"),
            ("/plainHTTP", "--plain-http"),
            ("/authPassCredentials", "--pass-credentials"),
        ] {
            if is_true(spec, field) {
                self.arguments.push(flag.to_owned());
            }
        }
    }

    /// Adds the repository's CA and credentials. `namespace` is that of the HelmChart.
    fn add_access(&mut self, spec: &Value, namespace: &str, objects: &ClusterObjects) {
        if !text(spec, "/repoCA").is_empty() {
            let file = self.save_file("crt", text(spec, "/repoCA"), "");
            self.arguments.push(format!("--ca-file {file}"));
        }
        let bundle = text(spec, "/repoCAConfigMap/name");
        if !bundle.is_empty() {
            self.hints += &format!(" Add --ca-file with the certificates of the ConfigMap {namespace}/{bundle}.");
        }
        let login = text(spec, "/dockerRegistrySecret/name");
        if !login.is_empty() {
            self.hints +=
                &format!(" Run `helm registry login` with the credentials of the Secret {namespace}/{login}.");
        }
        let name = text(spec, "/authSecret/name");
        let secret = objects.get(&object_key("secrets", namespace, name));
        if secret.is_some_and(|secret| !text(secret, "/data/username").is_empty()) {
            for field in ["username", "password"] {
                let read = read_command("secret", namespace, name, field);
                self.arguments.push(format!("--{field} \"$({read} | base64 -d)\""));
            }
        } else if !name.is_empty() {
            self.hints += &format!(" Add the credentials of the Secret {namespace}/{name}.");
        }
    }

    /// Saves `content` in the ConfigMap, and returns the quoted name of the file that the command extracts it to.
    fn save_file(&mut self, extension: &str, content: &str, filter: &str) -> String {
        let name = self.config_map_name();
        let file = quote(&format!("./{name}.{extension}"));
        let read = read_command("configmap", self.namespace, &name, extension);
        self.preparation += &format!("{read}{filter} > {file} && ");
        self.files.insert(extension.to_owned(), json!(content));
        file
    }

    fn add_option(&mut self, flag: &str, value: &str) {
        if !value.is_empty() {
            self.arguments.push(format!("{flag} {}", quote(value)));
        }
    }

    fn config_map_name(&self) -> String {
        format!("chart-files-{}", self.name)
    }
}

/// The ClusterRoleBinding grants `cluster-admin`. It cannot have a namespaced owner, so the objects are found by name.
fn remove_controller_objects(chart: &ObjectKey, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let ObjectKey { namespace, name, .. } = chart;
    for key in [
        object_key("jobs.batch", namespace, &format!("helm-install-{name}")),
        object_key("jobs.batch", namespace, &format!("helm-delete-{name}")),
        object_key("serviceaccounts", namespace, &format!("helm-{name}")),
        object_key("secrets", namespace, &format!("chart-values-{name}")),
        object_key("configmaps", namespace, &format!("chart-values-{name}")),
        object_key("configmaps", namespace, &format!("chart-content-{name}")),
        object_key("clusterrolebindings.rbac.authorization.k8s.io", "", &format!("helm-{namespace}-{name}")),
    ] {
        if objects.remove(&key).is_some() {
            report.left_out(&key, "part of the Helm controller of k3s");
        }
    }
}

/// The status of the release's last revision; `None` if the release is not among `objects`.
fn release_status(objects: &ClusterObjects, spec: &Value, namespace: &str, name: &str) -> Option<String> {
    let prefix = format!("sh.helm.release.v1.{name}.v");
    let records = of_resource(objects, if uses_config_maps(spec) { "configmaps" } else { "secrets" });
    let revisions = records.filter(|(key, _)| &*key.namespace == namespace).filter_map(|(key, record)| {
        let revision: u64 = key.name.strip_prefix(prefix.as_str())?.parse().ok()?;
        Some((revision, text(record, "/metadata/labels/status")))
    });
    revisions.max().map(|(_, status)| status.to_owned())
}

fn uses_config_maps(spec: &Value) -> bool {
    text(spec, "/driver") == "configmap"
}

fn read_command(kind: &str, namespace: &str, name: &str, field: &str) -> String {
    format!("kubectl get {kind} {} -n {} -o 'jsonpath={{.data.{field}}}'", quote(name), quote(namespace))
}

/// Removes the user information and the query from a URL.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let location = format!("{}{path}", authority.rsplit('@').next().unwrap_or_default());
    format!("{scheme}://{}", location.split('?').next().unwrap_or_default())
}

/// Quotes a word for a POSIX shell, if necessary.
fn quote(word: &str) -> String {
    if !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:@+".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::ImportOptions;

    /// Imports the HelmChart `kube-system/web`, whose release in `shop` has the revisions 9, 10 and so on.
    fn import(mut spec: Value, statuses: &[&str]) -> (ClusterObjects, ImportReport) {
        spec["targetNamespace"] = json!("shop");
        spec["set"] = json!({ "password": "hunter2" });
        let mut source = ClusterObjects::from([
            (object_key(CHARTS, "kube-system", "web"), json!({ "spec": spec })),
            (object_key(CONFIGS, "kube-system", "web"), json!({})),
            (object_key("jobs.batch", "kube-system", "helm-install-web"), json!({})),
            (object_key("clusterrolebindings.rbac.authorization.k8s.io", "", "helm-kube-system-web"), json!({})),
            (object_key("secrets", "kube-system", "login"), json!({ "data": { "username": "hunter2" } })),
        ]);
        for (index, status) in statuses.iter().enumerate() {
            let key = object_key("secrets", "shop", &format!("sh.helm.release.v1.web.v{}", index + 9));
            source.insert(key, json!({ "metadata": { "labels": { "status": status } } }));
        }
        let mut objects = source.clone();
        let mut report = ImportReport::default();
        let context =
            ImportContext { source: &source, target: &ClusterObjects::new(), options: &ImportOptions::default() };
        translate(&context, &mut objects, &mut report);
        (objects, report)
    }

    #[test]
    fn helm_command_names_the_chart_and_no_secret() {
        for (spec, expected) in [
            (
                json!({ "chart": "nginx", "repo": "https://me:hunter2@a.test/x", "version": ">=1 <2" }),
                "helm upgrade web nginx --repo https://a.test/x --version '>=1 <2' --namespace shop --reset-then-reuse",
            ),
            (json!({ "chart": "https://a.test/a.tgz?token=hunter2" }), "web https://a.test/a.tgz --namespace"),
            (json!({ "chart": "oci://a.test/a@sha256:1", "plainHTTP": true }), "oci://a.test/a@sha256:1 --plain-http"),
            (json!({ "chart": "it's" }), r"web 'it'\''s' "),
            (json!({ "chart": "https://%{KUBERNETES_API}%/static/charts/a.tgz" }), "web ./a.tgz "),
            (json!({ "chart": "a", "authSecret": { "name": "login" } }), "--password \"$(kubectl get secret login "),
            (json!({ "chart": "a", "repoCA": "PEM" }), "--ca-file ./chart-files-web.crt"),
            (json!({ "chartContent": "hunter2" }), "> ./chart-files-web.tgz && helm upgrade web ./chart-files-web.tgz"),
        ] {
            let (_, report) = import(spec, &["deployed"]);
            let message = &report.translated[0].message;
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn helm_release_and_inline_chart_are_kept_without_the_controller() {
        let (objects, _) = import(json!({ "chartContent": "H4sI" }), &["deployed"]);
        let names: Vec<&str> = objects.keys().map(|key| &*key.name).collect();
        assert_eq!(names, ["chart-files-web", "login", "sh.helm.release.v1.web.v9"]);
        assert_eq!(objects[&object_key("configmaps", "shop", "chart-files-web")]["data"]["tgz"], "H4sI");
    }

    #[test]
    fn helm_release_that_is_missing_or_failed_is_reported() {
        for (statuses, count) in [(vec!["superseded", "deployed"], 0), (vec!["deployed", "failed"], 1), (vec![], 2)] {
            assert_eq!(import(json!({ "chart": "a" }), &statuses).1.warnings.len(), count, "{statuses:?}");
        }
    }
}
