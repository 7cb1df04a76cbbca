//! The node controller and the Node that a join creates.

use super::TestCluster;
use crate::core::node::Nodes;
use shoal_kube::json::list;
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::cluster::joining::register;
use shoal_plan::{Command, Controller as _};

#[test]
fn a_joined_node_already_has_the_taints_of_the_node_controller() {
    let mut cluster = TestCluster::new();
    let Command::Create { body, .. } = register("b", None, 0, "10.244.1.0/24", CloudProvider::BuiltIn, cluster.now)
    else {
        panic!("not a new node")
    };
    assert_eq!(list(&body, "/spec/taints").len(), 2);
    let key = cluster.put(body);
    let plan = Nodes.reconcile(&key, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    assert!(plan.commands.is_empty(), "{plan:?}");
}
