//! Clients that keep a copy of objects stay in step while the lead of the store changes hands.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::Api;

use super::harness::api::ApiAccess;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::informers::{changes, stay_in_step, wait};

#[test]
fn informers_stay_in_step_while_leaders_change() {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&["--ttl", "1h"]);
    let b = Machine::joined(&segment, "b", "hollow", &a, &token);
    let c = Machine::joined(&segment, "c", "hollow", &a, &token);
    wait_until("three nodes vote", PATIENCE, || same(a.voters()?.len(), 3));
    let (done, access) = (Arc::new(AtomicUsize::new(0)), ApiAccess::of(&b));
    let counted = Arc::clone(&done);
    let mut others = [a, c];
    std::thread::scope(|scope| {
        let follows = scope.spawn(|| {
            b.inside(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async {
                    let client = access.client().await;
                    let api: Api<ConfigMap> = Api::default_namespaced(client);
                    stay_in_step(api, counted).await;
                });
            });
        });
        // Each dies while it may lead, and comes back.
        for share in 1..=4 {
            wait(|| done.load(SeqCst) >= changes() * share / 5);
            let dies = &mut others[share % 2];
            dies.kill_9();
            dies.up(&[]);
            dies.wait_ready();
        }
        follows.join().expect("nothing is skipped or repeated");
    });
}
