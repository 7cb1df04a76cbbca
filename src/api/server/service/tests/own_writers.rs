//! Applies of the cluster's own writers: what they manage, what they leave to others, and what they take back.

use super::*;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::{Command, write};
use shoal_registry::Caller;

const SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
const SET: &str = "/apis/apps/v1/namespaces/default/replicasets/a";
const NODE: &str = "/api/v1/nodes/n1";
const WRITER: &str = "replicaset-controller";

fn set_key() -> ObjectKey {
    ObjectKey::new(id::REPLICA_SETS, "default", "a")
}

fn replica_set() -> Value {
    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": pod("a")["spec"] });
    json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": { "name": "a" },
        "spec": { "replicas": 2, "selector": { "matchLabels": { "a": "b" } }, "template": template },
    })
}

fn condition(name: &str) -> Value {
    json!({ "type": name, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z" })
}

/// The fields of each manager, by name, operation and subresource.
fn managed(object: &Value) -> Value {
    let one = |entry: &Value| {
        let name = ["manager", "operation", "subresource"].map(|field| entry[field].as_str().unwrap_or_default());
        (name.join(" ").trim_end().to_owned(), entry["fieldsV1"].clone())
    };
    object["metadata"]["managedFields"].as_array().into_iter().flatten().map(one).collect()
}

impl TestApi {
    async fn command(&self, by: Identity, command: Command) -> Result<Option<Revision>, Status> {
        self.service.registry.execute(&Caller::new(by, 0), command).await
    }

    fn status_of_set(&self, status: &Value) -> Command {
        let record = self.service.registry.store().get(&set_key()).unwrap();
        let object = Object::read(set_key(), record.modified, record.value.clone());
        write::status(&object, status, &["ReplicaFailure"]).unwrap()
    }

    /// As the controller, twice; the set afterwards.
    async fn say(&self, status: Value) -> Value {
        let written = self.command(Identity::controller(WRITER), self.status_of_set(&status)).await.unwrap();
        let again = self.command(Identity::controller(WRITER), self.status_of_set(&status)).await.unwrap();
        assert_eq!(written, again, "a repeated apply writes nothing");
        self.get(SET).await
    }

    async fn apply_as(&self, manager: &str, path: &str, config: Value) -> TestResponse {
        let kind = [("content-type", "application/apply-patch+yaml")];
        self.with("PATCH", &format!("{path}?fieldManager={manager}"), &kind, config.to_string()).await
    }
}

#[tokio::test]
async fn a_status_is_applied_beside_a_condition_that_stays_anothers() {
    let api = TestApi::start().await;
    api.ok("POST", SETS, replica_set()).await;
    // The API leaves zeros out: no change either.
    let first = api.say(json!({ "replicas": 2, "readyReplicas": 1, "availableReplicas": 0 })).await;
    let fields = json!({ "f:replicas": {}, "f:readyReplicas": {}, "f:availableReplicas": {} });
    assert_eq!(managed(&first), json!({ "replicaset-controller Apply status": { "f:status": fields } }));
    assert_eq!(first["spec"]["template"]["spec"]["containers"][0]["image"], "i");

    let theirs = |conditions: Value| json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "status": { "conditions": conditions } });
    let before = api.apply_as("third", &format!("{SET}/status"), theirs(json!([condition("Theirs")]))).await.body;
    let both = json!([condition("Theirs"), condition("ReplicaFailure")]);
    let after = api.say(json!({ "replicas": 1, "conditions": both })).await;
    assert_eq!(after["status"], json!({ "replicas": 1, "conditions": both }));
    assert!(managed(&before)["third Apply status"].to_string().contains("Theirs"), "{before}");
    assert_eq!(managed(&after)["third Apply status"], managed(&before)["third Apply status"]);
    let ours = managed(&after)["replicaset-controller Apply status"].to_string();
    assert!(ours.contains("ReplicaFailure") && !ours.contains("Theirs") && !ours.contains("readyReplicas"), "{ours}");

    let left = api.apply_as("third", &format!("{SET}/status"), theirs(json!([]))).await.body;
    assert_eq!(left["status"]["conditions"], json!([condition("ReplicaFailure")]), "it was theirs alone");
}

#[tokio::test]
async fn what_is_no_longer_said_goes_whoever_wrote_it() {
    let old = json!({ "status": { "replicas": 2, "readyReplicas": 2, "conditions": [condition("ReplicaFailure")] } });
    for earlier in ["", "before-first-apply", WRITER, "somebody"] {
        let api = TestApi::start().await;
        let is_managed = !matches!(earlier, "" | "before-first-apply");
        let query = if is_managed { format!("?fieldManager={earlier}") } else { String::new() };
        api.ok("POST", &format!("{SETS}{query}"), replica_set()).await;
        let mut before = api.patch(&format!("{SET}/status{query}"), "merge-patch", old.clone()).await.body;
        if earlier == "before-first-apply" {
            let config =
                json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "status": { "observedGeneration": 1 } });
            before = api.apply_as("third", &format!("{SET}/status"), config).await.body;
        }
        let managers = managed(&before).to_string();
        assert!(managers.contains(earlier) && managers.contains("readyReplicas") != earlier.is_empty(), "{managers}");

        let after = api.say(json!({ "replicas": 2 })).await;
        assert_eq!(after["status"], json!({ "replicas": 2 }), "{earlier}");
        let managers = managed(&after);
        assert!(!managers.to_string().contains("readyReplicas"), "{managers}");
        assert_eq!(managers["replicaset-controller Apply status"], json!({ "f:status": { "f:replicas": {} } }));
        assert_eq!(managers.get("replicaset-controller Update status"), None);
    }
}

#[tokio::test]
async fn a_status_that_was_applied_leaves_the_spec_to_whoever_wrote_it_before() {
    let api = TestApi::start().await;
    api.ok("POST", SETS, replica_set()).await;
    api.say(json!({ "replicas": 2 })).await;
    let mut config = replica_set();
    config["spec"]["replicas"] = 3.into();
    let refused = api.apply_as("user", SET, config).await;
    assert!(refused.code == 409 && refused.text.contains("before-first-apply"), "{refused:?}");
}

#[tokio::test]
async fn writers_of_one_name_do_not_undo_each_other() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1", "annotations": { "old": "1" } } })).await;
    api.patch(&format!("{NODE}/status"), "merge-patch", json!({ "status": { "capacity": { "a.io/b": "1" } } })).await;
    let key = || ObjectKey::new(id::NODES, "", "n1");
    // Two items with one key, as a node with both families has.
    let addresses = ["10.0.0.1", "fd00::1"].map(|address| json!({ "type": "InternalIP", "address": address }));
    let commands = [
        write::annotations_at(key(), None, json!({ "one": "1" })),
        write::annotations_at(key(), None, json!({ "two": "2", "old": null })),
        write::status_at(key(), None, json!({ "volumesInUse": ["v"] })),
        write::status_at(key(), None, json!({ "addresses": addresses, "capacity": { "cpu": "2000m" } })),
    ];
    let mut revisions = Vec::new();
    for command in commands.iter().chain(&commands) {
        revisions.push(api.command(Identity::node("n1"), command.clone()).await.unwrap());
    }
    assert_eq!(revisions[4..], [revisions[3]; 4], "nothing is written again");
    let node = api.get(NODE).await;
    assert_eq!(node["metadata"]["annotations"], json!({ "one": "1", "two": "2" }));
    assert_eq!((&node["status"]["volumesInUse"], &node["status"]["addresses"]), (&json!(["v"]), &json!(addresses)));
    assert_eq!(node["status"]["capacity"], json!({ "a.io/b": "1", "cpu": "2" }));
    let managers = managed(&node);
    assert_eq!(managers["node Apply"], json!({ "f:metadata": { "f:annotations": { "f:one": {}, "f:two": {} } } }));
    assert_eq!(managers["node Apply status"]["f:status"]["f:capacity"], json!({ "f:cpu": {} }));
    assert_eq!(managers["node Apply status"]["f:status"]["f:volumesInUse"], json!({}));
}

#[tokio::test]
async fn an_apply_needs_its_object_and_changes_neither_spec_nor_other_metadata() {
    let api = TestApi::start().await;
    api.ok("POST", SETS, replica_set()).await;
    let (status, note) =
        (json!({ "status": { "replicas": 1 } }), json!({ "metadata": { "annotations": { "a": "b" } } }));
    let gone = ObjectKey::new(id::REPLICA_SETS, "default", "gone");
    for (key, subresource, uid, revision, body, code) in [
        (gone, None, None, None, &note, 404),
        (set_key(), Some("status"), Some("another".to_owned()), None, &status, 409),
        (set_key(), Some("status"), None, Some(Revision(1)), &status, 409),
        (set_key(), None, None, None, &status, 400),
        (set_key(), Some("scale"), None, None, &note, 400),
        (set_key(), None, None, None, &json!({ "spec": { "replicas": 9 } }), 400),
        (set_key(), Some("status"), None, None, &json!({ "metadata": { "managedFields": [] } }), 400),
        (set_key(), Some("status"), None, None, &json!({ "status": { "replicas": "one" } }), 400),
    ] {
        let command = Command::Apply { key, subresource, uid, revision, body: body.clone() };
        let refused = api.command(Identity::admin(), command.clone()).await.expect_err("it is refused");
        assert_eq!(refused.code, code, "{command:?}");
    }
}
