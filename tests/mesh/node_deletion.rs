//! What a node autoscaler relies on: provider IDs, protected voters, and the removal of a dead member with its Node.

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const PROTECTED: &str = r".metadata.annotations.cluster-autoscaler\.kubernetes\.io/scale-down-disabled";

#[test]
fn deleting_the_node_of_a_dead_voter_removes_the_member() {
    let segment = Segment::new();
    let mut nodes = Machine::cluster(&segment, 3, |machine| {
        let provider_id = format!("test://{}", machine.name);
        machine.set("SHOAL_PROVIDER_ID", &provider_id);
    });
    let mut dead = nodes.pop().unwrap();
    let api = &nodes[0];
    let object = format!("node/{}", dead.name);
    wait_until("the voter is protected", PATIENCE, || same(api.field(&object, PROTECTED).as_str(), "true"));
    assert_eq!(api.field(&object, ".spec.providerID"), format!("test://{}", dead.name));

    dead.kill_9();
    wait_until("it is declared dead", PATIENCE, || {
        same(api.try_kubectl(&["get", &object, "-o=jsonpath={.spec.taints}"])?.contains("NoExecute"), true)
    });
    // The leader samples the Nodes, and must have seen the declaration.
    super::harness::holds("it stays a member", std::time::Duration::from_secs(2), || same(api.voters()?.len(), 3));
    api.kubectl(&["delete", &object]);
    wait_until("its certificate is revoked", PATIENCE, || {
        let revoked =
            api.try_kubectl(&["get", "configmap", "-n=kube-system", "shoal-revoked", "-o=jsonpath={.data}"])?;
        same(revoked.contains(&format!("\"{}\"", dead.name)), true)
    });
    wait_until("only the remaining voter is protected", PATIENCE, || {
        let protected = api.try_kubectl(&["get", "nodes", &format!("-o=jsonpath={{.items[*]{PROTECTED}}}")])?;
        same((api.voters()?.len(), protected.trim()), (1, "true"))
    });
}
