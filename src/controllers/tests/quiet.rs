//! Every test that lets controllers settle also checks that they have missed no wake-up.

use super::TestCluster;
use shoal_plan::{Controller, wake};

impl TestCluster {
    /// Asserts that a full pass plans no write.
    pub(super) fn assert_quiet(&mut self, controllers: &[&dyn Controller]) {
        let names: Vec<_> = controllers.iter().map(|controller| controller.name()).collect();
        let informed = self.informed.get_or_insert_with(|| names.clone());
        informed.retain(|name| names.contains(name));
        for controller in controllers.iter().filter(|controller| informed.contains(&controller.name())) {
            let snapshot = self.snapshot.narrowed(controller.follows());
            let writes = wake::full_pass(*controller, &snapshot, self.now, &mut self.rng.clone());
            assert!(writes.is_empty(), "no change woke the controller for these writes: {writes:#?}");
        }
    }
}
