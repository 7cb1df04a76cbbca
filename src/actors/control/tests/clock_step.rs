//! A controller's timer when the wall clock is stepped forward.

use super::*;

/// Counts its plans, each of which waits for a day.
struct Daily(AtomicU64);

impl Controller for Daily {
    fn name(&self) -> &'static str {
        "daily"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CONFIG_MAPS])
    }

    fn marks(&self, object: &Object, _: &Snapshot) -> Vec<ObjectKey> {
        vec![object.key.clone()]
    }

    fn reconcile(&self, _: &ObjectKey, _: &Snapshot, _: Timestamp, _: &mut dyn Rng) -> Result<Plan, DecodeError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(Plan { commands: Vec::new(), again_after: Some(Duration::from_hours(24)) })
    }
}

#[tokio::test(start_paused = true)]
async fn clock_step_ends_a_long_wait_of_a_controller() {
    let controller = Arc::new(Daily(AtomicU64::new(0)));
    let clock = Arc::new(VirtualClock::starting_at(Timestamp(0)));
    let (api, _, actor) = start_with_clock(controller.clone(), clock.clone()).await;
    api.client_creates("a", json!({}));
    tokio::time::sleep(MAX_TIMER * 5 / 2).await;
    assert_eq!(controller.0.load(Ordering::SeqCst), 1);
    clock.step(86_400);
    tokio::time::sleep(MAX_TIMER).await;
    assert_eq!(controller.0.load(Ordering::SeqCst), 2);
    actor.stop(None);
}
