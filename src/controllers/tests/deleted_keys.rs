//! The key of a deleted object leaves the queue of every controller.

use super::{START, TestCluster};
use crate::Cluster;
use shoal_kube::resource;
use shoal_model::ObjectKey;
use shoal_plan::cluster::cloud::CloudProvider;

#[test]
fn no_controller_requeues_the_key_of_a_deleted_object() {
    let address = [10, 96, 0, 1].into();
    let settings = Cluster {
        ca_pem: String::new(),
        api_address: address,
        api_port: 6443,
        api_service_ip: None,
        dns_service_ip: Some(address),
        balancer_pools: Vec::new(),
        service_range: "10.96.0.0/16".parse().unwrap(),
        cloud: CloudProvider::BuiltIn,
    };
    let mut cluster = TestCluster::new();
    for controller in crate::controllers(&settings) {
        controller.prepare(&mut cluster.snapshot);
        for row in resource::TABLE.iter() {
            let key = ObjectKey::new(row.id, if row.namespaced { "shop" } else { "" }, "deleted");
            let plan = controller.reconcile(&key, &cluster.snapshot, START, &mut cluster.rng).unwrap();
            assert!(!plan.commands.is_empty() || plan.again_after.is_none(), "{} requeues {key}", controller.name());
        }
    }
}
