//! Commands on their way, and what is no command.

use bytes::Bytes;
use serde_json::{Value, json};

use super::sent::Sent;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::command::{Propagation, Regarding};
use shoal_plan::{Command, write};

fn pod() -> ObjectKey {
    ObjectKey::new(id::PODS, "default", "web")
}

/// Through MessagePack, as the mesh carries it.
fn carried(sent: &Sent) -> Sent {
    rmp_serde::from_slice(&rmp_serde::to_vec_named(sent).unwrap()).unwrap()
}

#[test]
fn what_a_node_plans_arrives_as_it_was() {
    let body = || json!({ "metadata": { "name": "web", "labels": { "a": "b" } }, "status": { "phase": "Running" } });
    let regarding = Regarding {
        key: pod(),
        api_version: "v1".into(),
        kind: "Pod".into(),
        uid: "u".into(),
        field_path: "spec.containers{c}".into(),
    };
    let reason = "Started".into();
    for command in [
        Command::Create { resource: id::LEASES, namespace: "kube-node-lease".into(), body: body() },
        Command::Update { key: pod(), subresource: Some("status"), revision: Revision(7), body: body() },
        Command::Patch { key: ObjectKey::new(id::NODES, "", "a"), subresource: None, body: body() },
        write::annotations_at(ObjectKey::new(id::NODES, "", "a"), None, json!({ "a": "b", "gone": null })),
        Command::Delete {
            key: pod(),
            uid: Some("u".into()),
            revision: Some(Revision(9)),
            propagation: Some(Propagation::Orphan),
            grace_seconds: Some(0),
        },
        Command::Event { regarding: Box::new(regarding), warning: true, reason, message: "said".into() },
    ] {
        assert_eq!(carried(&Sent::new(command.clone(), |_| None).unwrap()).read(), Ok(command));
    }
    let bind = Command::Bind { key: pod(), uid: "u".into(), node: "a".into() };
    assert!(Sent::new(bind, |_| None).is_err(), "nodes choose no nodes");
}

#[test]
fn an_apply_is_a_patch_of_the_same_effect_for_a_voter_that_knows_no_applies() {
    /// As the release before has it.
    #[derive(serde::Deserialize)]
    enum Older {
        Patch { key: ObjectKey, subresource: Option<String>, body: Bytes },
    }
    let condition = |name: &str, status: &str| json!({ "type": name, "status": status });
    let conditions = [condition("Ready", "False"), condition("Theirs", "True"), condition("Gone", "True")];
    let known =
        json!({ "metadata": { "resourceVersion": "7" }, "status": { "reason": "r", "conditions": conditions } });
    let said = json!({ "reason": null, "conditions": [condition("Ready", "True"), write::no_condition("Gone")] });
    let command = write::status_at(pod(), Some(Revision(7)), said);
    let sent = Sent::new(command.clone(), |_| Some(known.to_string().into())).unwrap();
    assert_eq!(carried(&sent).read(), Ok(command));

    let Older::Patch { key, subresource, body } =
        rmp_serde::from_slice(&rmp_serde::to_vec_named(&sent).unwrap()).unwrap();
    assert_eq!((key, subresource.as_deref()), (pod(), Some("status")));
    let (patch, mut patched) = (serde_json::from_slice::<Value>(&body).unwrap(), known);
    assert_eq!(patch["metadata"], json!({ "resourceVersion": "7" }));
    json_patch::merge(&mut patched, &patch);
    assert_eq!(patched["status"], json!({ "conditions": [condition("Ready", "True"), condition("Theirs", "True")] }));
}

#[test]
fn what_names_nothing_or_cannot_be_read_is_refused() {
    let create = |plural: &str, body: &str| Sent::Create {
        group: String::new(),
        plural: plural.into(),
        namespace: String::new(),
        body: Bytes::from(body.to_owned()),
    };
    let patch = |key: ObjectKey, part: &str| Sent::Patch {
        key,
        subresource: Some(part.into()),
        body: "{}".into(),
        applied: None,
    };
    let nowhere = ObjectKey { resource: "nothings".into(), ..pod() };
    let deep = format!("{}{}", "[".repeat(5_000), "]".repeat(5_000));
    for sent in [
        create("nothings", "{}"),
        create("pods", "["),
        create("pods", "[]"),
        create("pods", &format!("{{\"a\":{deep}}}")),
        patch(pod(), "proxy"),
        patch(nowhere.clone(), "status"),
        Sent::Delete { key: nowhere, uid: None, revision: None, propagation: None, grace_seconds: None },
    ] {
        let refused = carried(&sent).read().expect_err("it is no command");
        assert!((400..500).contains(&refused.code), "{refused:?}");
    }
    assert!(matches!(create("pods", "{}").read(), Ok(Command::Create { body: Value::Object(_), .. })));
}

#[test]
fn a_leader_that_gossip_suspects_is_asked_last() {
    let node = |name: &str| shoal_model::NodeId(name.into());
    let asked = |suspect: &str| -> String {
        let turn =
            |turn| super::choose(Some(node("a")), ["a", "b", "c"].map(node).into(), |one| *one != node(suspect), turn);
        (0..6).map(|nth| turn(nth).unwrap().to_string()).collect()
    };
    assert_eq!([asked(""), asked("a"), asked("b")], ["aaabac", "bbccaa", "aaacab"]);
}

#[test]
fn only_what_changes_nothing_is_sent_again_where_its_answer_is_lost() {
    use super::{CallError, Rejection, Repeat};
    let again = |failure: CallError| [Repeat::Never, Repeat::Freely].map(|repeat| repeat.allows(&failure));
    assert_eq!(again(CallError::Timeout), [false, true]);
    assert_eq!(again(Rejection::Busy.into()), [true, true]);
    assert_eq!(again(Rejection::Failed("half way".into()).into()), [false, false]);
}
