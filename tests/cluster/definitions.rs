//! Custom resources, as operators and their users have them: kubectl, and a type that the `kube` crate derives.

use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::{CustomResourceExt, ResourceExt};
use kube_derive::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kube_client::connect;
use super::node::Node;

const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: crontabs.stable.example.com}
spec:
  group: stable.example.com
  scope: Namespaced
  names: {plural: crontabs, singular: crontab, kind: CronTab, shortNames: [ct]}
  versions:
  - name: v1
    served: true
    storage: true
    additionalPrinterColumns: [{name: Spec, type: string, jsonPath: .spec.cronSpec}, {name: Age, type: date, jsonPath: .metadata.creationTimestamp}]
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              cronSpec: {type: string, description: "When it runs."}
              replicas: {type: integer, default: 1}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
"#;
const OBJECT: &str = r#"
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: mine}
spec: {cronSpec: "* * * * */5"}
"#;

#[test]
fn kubectl_applies_gets_explains_and_deletes_what_a_definition_defines() {
    let node = Node::start("hollow");
    node.apply(DEFINITION);
    node.kubectl(&["wait", "--for=condition=Established", "crd/crontabs.stable.example.com", "--timeout=20s"]);
    node.apply(OBJECT);
    let shown = node.kubectl(&["get", "ct"]);
    assert!(shown.contains("SPEC") && shown.contains("* * * * */5"), "{shown}");
    assert_eq!(node.kubectl(&["get", "crontab", "mine", "-o", "jsonpath={.spec.replicas}"]), "1");
    assert!(node.kubectl(&["explain", "crontab.spec.cronSpec"]).contains("When it runs."));
    assert!(node.apply(&OBJECT.replace("*/5", "*/6")).contains("configured"));
    let refused = node.try_apply(&OBJECT.replace("{cronSpec", "{replicas: x, cronSpec")).expect_err("a wrong type");
    assert!(refused.contains("spec.replicas") && refused.contains("must be of type integer"), "{refused}");
    owned(&node);
    node.kubectl(&["delete", "crd", "crontabs.stable.example.com", "--timeout=30s"]);
    node.eventually(&["api-resources", "--api-group=stable.example.com", "-o", "name"], str::is_empty);
    // What it defined went with it, and does not come back.
    node.apply(DEFINITION);
    node.kubectl(&["wait", "--for=condition=Established", "crd/crontabs.stable.example.com", "--timeout=20s"]);
    assert_eq!(node.kubectl(&["get", "ct", "-A", "-o", "name"]), "");
}

/// What a custom object owns goes with it.
fn owned(node: &Node) {
    let uid = node.kubectl(&["get", "ct", "mine", "-o", "jsonpath={.metadata.uid}"]);
    let owner = format!("{{apiVersion: stable.example.com/v1, kind: CronTab, name: mine, uid: {uid}}}");
    let map = |name: &str, owner: &str| {
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, ownerReferences: [{owner}]}}\n")
    };
    node.apply(&map("kept", &owner));
    node.apply(&map("lost", &owner.replace("name: mine", "name: nobody").replace(&uid, "gone")));
    node.eventually(&["get", "configmap", "lost", "--ignore-not-found", "-o", "name"], str::is_empty);
    node.kubectl(&["get", "configmap", "kept"]);
    node.kubectl(&["delete", "ct", "mine"]);
    node.eventually(&["get", "configmap", "kept", "--ignore-not-found", "-o", "name"], str::is_empty);
}

/// A garden, as an operator in Rust would write it.
#[derive(CustomResource, Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(group = "green.example.com", version = "v1", kind = "Garden", namespaced, status = "GardenStatus")]
pub struct GardenSpec {
    /// How many beds it has.
    beds: u32,
    plants: Option<Vec<String>>,
}

/// What grows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GardenStatus {
    growing: bool,
}

#[test]
fn a_type_that_the_kube_crate_derives_is_defined_and_served() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let node = Node::start("hollow");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = connect(&node).await;
        let definitions: Api<
            k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
        > = Api::all(client.clone());
        definitions.create(&PostParams::default(), &Garden::crd()).await.expect("a definition");
        node.kubectl(&["wait", "--for=condition=Established", "crd/gardens.green.example.com", "--timeout=20s"]);
        let gardens: Api<Garden> = Api::default_namespaced(client);
        let wanted = Garden::new("home", GardenSpec { beds: 3, plants: Some(vec!["mint".into()]) });
        let made = gardens.create(&PostParams::default(), &wanted).await.expect("a garden");
        assert_eq!((made.name_any(), &made.spec), ("home".into(), &wanted.spec));
        let status = Patch::Merge(serde_json::json!({ "status": { "growing": true } }));
        let grown = gardens.patch_status("home", &PatchParams::default(), &status).await.expect("a status");
        assert_eq!(grown.status, Some(GardenStatus { growing: true }));
        gardens.delete("home", &DeleteParams::default()).await.expect("deleted");
        assert!(gardens.get_opt("home").await.expect("an answer").is_none());
    });
}
