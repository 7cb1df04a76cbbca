//! `shoal history` and `shoal undo` on objects without volume data.

use serde_json::Value;

use super::node::{Node, SHOAL, outcome, text, web};

const WIDGETS: &str = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: widgets.example.com}\n\
    spec: {group: example.com, scope: Namespaced, names: {plural: widgets, kind: Widget}, versions: [{name: v1, served: true, \
    storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}\n";

fn try_shoal(node: &Node, line: &str) -> Result<String, String> {
    outcome(&node.command(SHOAL, &line.split(' ').collect::<Vec<_>>()).output().unwrap())
}

fn shoal(node: &Node, line: &str) -> String {
    node.shoal(&line.split(' ').collect::<Vec<_>>())
}

fn kubectl(node: &Node, line: &str) -> String {
    node.kubectl(&line.split(' ').collect::<Vec<_>>())
}

/// The standard error of a kubectl command that succeeds.
fn warnings(node: &Node, line: &str) -> String {
    let output = node.command("kubectl", &line.split(' ').collect::<Vec<_>>()).output().unwrap();
    outcome(&output).unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn assert_refused(node: &Node, line: &str, reason: &str) {
    let result = try_shoal(node, line);
    assert!(result.as_ref().is_err_and(|message| message.contains(reason)), "{line}: {result:?}");
}

fn items(node: &Node, line: &str) -> Vec<Value> {
    let list: Value = serde_json::from_str(&shoal(node, &format!("history {line} -o json"))).unwrap();
    list["items"].as_array().unwrap().clone()
}

/// Gives jane a ClusterRole in the namespace `shop`, and returns her flags.
fn grant_jane(node: &Node, role: &str, verb: &str) -> String {
    let file = node.kubeconfig().with_file_name("jane.kubeconfig");
    if !file.exists() {
        node.shoal(&["user", "create", "jane", "--output", text(&file)]);
    }
    kubectl(node, &format!("-n shop create rolebinding {role} --clusterrole={role} --user=jane"));
    node.eventually(&["-n", "shop", "auth", "can-i", verb, "configmaps", "--as=jane"], |said| said.trim() == "yes");
    format!("--kubeconfig {} -n shop", text(&file))
}

#[test]
fn undo_reverts_one_update_also_after_a_crash() {
    let mut node = Node::start("hollow");
    node.apply(&web("web", 1, "one"));
    kubectl(&node, "set env deployment/web COLOR=red");
    kubectl(&node, "scale deployment/web --replicas=2");
    kubectl(&node, "scale deployment/web --replicas=3");
    kubectl(&node, "create secret generic db --from-literal=password=hunter1");
    kubectl(&node, r#"patch secret db -p {"stringData":{"password":"hunter2"}}"#);
    node.kill_9();
    node.launch();

    let history = items(&node, "deployment/web");
    let verbs: Vec<_> = history.iter().map(|item| item["verb"].as_str().unwrap()).collect();
    assert_eq!(verbs, ["update", "update", "update", "create"], "controllers' writes are not recorded");
    assert!(shoal(&node, "history deploy/web").contains("  spec.replicas\n    - 2\n    + 3\n"));
    let revision = |index: usize| format!("undo deployment/web --revision {}", history[index]["revision"]);
    assert_refused(&node, &revision(1), "later writes changed the same fields: spec.replicas");
    assert_refused(&node, &revision(3), "it is a creation");
    let state = || kubectl(&node, "get deployment/web -o=jsonpath={.spec.replicas},{..env[?(@.name=='COLOR')].value}");
    shoal(&node, &(revision(2) + " --dry-run"));
    assert_eq!(state(), "3,red");
    shoal(&node, &revision(2));
    assert_eq!(state(), "3,");
    shoal(&node, "undo deployment/web");
    assert!(shoal(&node, "undo deployment/web").contains("unchanged"));
    assert_eq!(state(), "2,");

    let [first, second] = ["aHVudGVyMQ==", "aHVudGVyMg=="];
    let hidden = shoal(&node, "history secret/db") + &shoal(&node, "undo secret/db");
    assert!(hidden.contains("data.password") && !hidden.contains(first) && !hidden.contains(second), "{hidden}");
    assert!(shoal(&node, "history secret/db --reveal").contains(second));
    assert_eq!(kubectl(&node, "get secret db -o=jsonpath={.data.password}"), first);
    let found =
        node.command("grep", &["-rlF", second, text(&node.kubeconfig().with_file_name("store"))]).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");
    shoal(&node, "undo --purge secret/db");
    assert!(items(&node, "secret/db").is_empty());
    kubectl(&node, "create deployment api --image=none --replicas=0");
    kubectl(&node, "set env deployment/api PASSWORD=leaked");
    kubectl(&node, "set env deployment/api PASSWORD-");
    let changes = || kubectl(&node, "get --raw=/shoal/v1/explain/changes?resource=deployments.apps&namespace=default");
    assert!(changes().contains("leaked"));
    shoal(&node, "undo --purge deployment/api");
    kubectl(&node, "set env deployment/api NOTE=afterwards");
    assert!(!changes().contains("leaked") && changes().contains("afterwards"), "{}", changes());
    check_revisions_return(&node);
    shoal(&node, "config set undo.keep=0s");
    node.eventually(
        &["get", "--raw=/shoal/v1/undo/history?resource=deployments.apps&namespace=default&name=web"],
        |list| list.contains(r#""items":[]"#),
    );
    assert!(warnings(&node, "delete secret/db").contains("cannot be undone: undo.keep is 0s"));
}

/// The Deployment `web` has had several revisions.
fn check_revisions_return(node: &Node) {
    let state = || {
        kubectl(node, "rollout status deployment/web");
        let owners = kubectl(node, "get replicasets -o=jsonpath={.items[*].metadata.ownerReferences[*].uid}");
        (kubectl(node, "rollout history deployment/web"), owners)
    };
    let before = state();
    assert_eq!(warnings(node, "delete deployment/web"), "");
    shoal(node, "undo deployment/web");
    assert_eq!(state(), before);
    assert!(!kubectl(node, "get replicasets -o=yaml").contains("undo-owners-pending: "));
    kubectl(node, "rollout undo deployment/web");
    assert_eq!(kubectl(node, "get deployment/web -o=jsonpath={..env[?(@.name=='COLOR')].value}"), "red");
}

/// The hollow runtime simulates the NFS export.
fn check_nfs_claims(node: &Node) {
    for (name, archives) in [("kept", true), ("removed", false)] {
        node.apply(&format!(
            "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {{name: {name}}}\nprovisioner: nfs.shoal.dev\n\
             parameters: {{server: nas.invalid, path: /export, archiveOnDelete: '{archives}'}}\n---\n\
             apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}}}\n\
             spec: {{storageClassName: {name}, accessModes: [ReadWriteMany], resources: {{requests: {{storage: 1Gi}}}}}}\n"
        ));
    }
    kubectl(node, "wait --for=jsonpath={.status.phase}=Bound pvc --all");
    for line in ["delete pvc/removed --dry-run=server", "delete pvc/removed"] {
        assert!(warnings(node, line).contains("Warning: an undo cannot bring back the data"), "{line}");
    }
    assert_eq!(warnings(node, "delete pvc/kept"), "");
    assert_refused(node, "undo pvc/removed", "deleted by its provisioner");
    shoal(node, "undo pvc/kept");
    kubectl(node, "wait --for=jsonpath={.status.phase}=Bound pvc/kept");
}

#[test]
fn undo_restores_a_definition_with_its_objects_and_their_dependents() {
    let node = Node::start("hollow");
    node.apply(WIDGETS);
    kubectl(&node, "wait --for=condition=Established crd/widgets.example.com");
    node.apply("apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: one}\nspec: {size: 7}\n");
    let uid = kubectl(&node, "get widget/one -o=jsonpath={.metadata.uid}");
    let owner = format!("ownerReferences: [{{apiVersion: example.com/v1, kind: Widget, name: one, uid: {uid}}}]");
    let service = |name: &str, metadata: &str, address: &str| {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, {metadata}}}\nspec: {{ports: [{{port: 80}}], clusterIP: '{address}'}}\n"
        )
    };
    let address = |name: &str| kubectl(&node, &format!("get service/{name} -o=jsonpath={{.spec.clusterIP}}"));
    node.apply(&format!("{}---\n{}", service("free", &owner, ""), service("taken", &owner, "")));
    let [free, taken] = ["free", "taken"].map(address);

    kubectl(&node, "delete widget/one --cascade=foreground");
    shoal(&node, "undo widget/one");
    kubectl(&node, "delete crd/widgets.example.com");
    node.eventually(&["get", "services", "-o=name"], |names| names.trim() == "service/kubernetes");
    node.apply(&service("other", "", &taken));
    assert_eq!(items(&node, "--deleted -A")[0]["name"], "widgets.example.com");
    let report = shoal(&node, "undo crd/widgets.example.com");
    assert!(report.contains("services/default/taken restored: its cluster IP was taken"), "{report}");
    assert_eq!(kubectl(&node, "get widget/one -o=jsonpath={.spec.size},{.metadata.uid}"), format!("7,{uid}"));
    assert_eq!(kubectl(&node, "get service/free -o=jsonpath={.metadata.ownerReferences[*].uid}"), uid);
    assert_eq!((address("free"), address("other")), (free, taken));
    assert!(items(&node, "--deleted -A").is_empty());
    check_nfs_claims(&node);
}

#[test]
fn undo_passes_rbac_and_admission_and_keeps_tenants_apart() {
    let node = Node::start("hollow");
    kubectl(&node, "create namespace shop");
    kubectl(&node, "-n shop create configmap plans --from-literal=owner=first");
    kubectl(&node, "delete namespace shop");
    kubectl(&node, "create namespace shop");
    assert_refused(&node, "undo namespace/shop", "another object has its name");

    let jane = grant_jane(&node, "view", "get");
    assert!(items(&node, &format!("configmap/plans {jane}")).is_empty());
    assert_eq!(items(&node, "configmap/plans -n shop").len(), 2);
    kubectl(&node, "-n shop create configmap own --from-literal=a=1");
    kubectl(&node, "-n shop create secret generic hidden");
    kubectl(&node, "-n shop delete configmap/own secret/hidden");
    let deleted = items(&node, &format!("--deleted -A {jane}"));
    assert_eq!(deleted.iter().map(|item| item["name"].as_str().unwrap()).collect::<Vec<_>>(), ["own"]);
    assert_refused(&node, &format!("history secret/hidden {jane}"), "cannot get");
    assert_refused(&node, &format!("undo configmap/own {jane}"), "cannot create");
    assert_refused(&node, &format!("undo --purge configmap/own {jane}"), "cannot delete");
    let as_node = ["get", "--raw=/shoal/v1/undo/deletions", "--as=system:node:node-a", "--as-group=system:nodes"];
    assert!(node.try_kubectl(&as_node).is_err_and(|message| message.contains("nodes cannot")));

    check_earlier_objects_need_list(&node, &jane);
    grant_jane(&node, "edit", "create");
    assert_refused(&node, &format!("undo configmap/plans {jane}"), "has no history");
    assert_refused(&node, &format!("undo --purge configmap/plans {jane}"), "has no history");
    kubectl(&node, "-n shop create quota none --hard=configmaps=0");
    node.eventually(&["-n", "shop", "get", "quota/none", "-o=jsonpath={.status.used}"], |used| !used.is_empty());
    assert_refused(&node, &format!("undo configmap/own {jane}"), "exceeded quota");
    kubectl(&node, "-n shop delete quota/none");
    shoal(&node, &format!("undo configmap/own {jane}"));
    assert_eq!(items(&node, "configmap/own -n shop")[0]["user"], "jane");

    check_purge_verb(&node, &jane);

    // The administrator sees the objects of both tenants, and purges only one.
    kubectl(&node, "-n shop create configmap plans");
    shoal(
        &node,
        &format!(
            "undo --purge configmap/plans -n shop --revision {}",
            items(&node, "configmap/plans -n shop")[0]["revision"]
        ),
    );
    assert_eq!(items(&node, "configmap/plans -n shop").len(), 2);
}

/// Lets jane use `verb` on `resource` in the namespace `shop`.
fn grant_verb(node: &Node, verb: &str, resource: &str) {
    node.apply(&format!(
        "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {{name: {verb}, namespace: shop}}\n\
         rules: [{{apiGroups: [''], resources: [{resource}], verbs: [{verb}]}}]\n"
    ));
    kubectl(node, &format!("-n shop create rolebinding {verb} --role={verb} --user=jane"));
    node.eventually(&["-n", "shop", "auth", "can-i", verb, resource, "--as=jane"], |said| said.trim() == "yes");
}

/// The Secret `hidden` has been created and deleted.
fn check_earlier_objects_need_list(node: &Node, jane: &str) {
    let deletion = items(node, "secret/hidden -n shop")[0]["revision"].clone();
    kubectl(node, "-n shop create secret generic hidden");
    grant_verb(node, "get", "secrets");
    assert_eq!(items(node, &format!("secret/hidden {jane}")).len(), 1);
    assert_refused(node, &format!("undo secret/hidden --revision {deletion} {jane}"), "has no revision");
    grant_verb(node, "list", "secrets");
    assert_eq!(items(node, &format!("secret/hidden {jane}")).len(), 3);
}

fn check_purge_verb(node: &Node, jane: &str) {
    let purge = format!("undo --purge configmap/own {jane}");
    let preview = format!("{purge} --dry-run");
    shoal(node, &preview);
    shoal(node, "config set undo.require_purge_verb=true");
    node.eventually(&["get", "namespace/shop"], |_| try_shoal(node, &preview).is_err());
    assert_refused(node, &purge, "cannot purge");
    grant_verb(node, "purge", "configmaps");
    shoal(node, &purge);
    assert!(items(node, "configmap/own -n shop").is_empty());
}
