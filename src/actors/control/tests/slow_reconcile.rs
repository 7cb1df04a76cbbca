//! The log line for a reconcile that delays its controller.

use super::*;

/// Advances the paused clock by the number of milliseconds in the key's name.
struct Delayed;

impl Controller for Delayed {
    fn name(&self) -> &'static str {
        "delayed"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CONFIG_MAPS])
    }

    fn marks(&self, _: &Object, _: &Snapshot) -> Vec<ObjectKey> {
        Vec::new()
    }

    fn reconcile(&self, key: &ObjectKey, _: &Snapshot, _: Timestamp, _: &mut dyn Rng) -> Result<Plan, DecodeError> {
        // The first poll moves the clock.
        tokio::time::advance(Duration::from_millis(key.name.parse().unwrap())).now_or_never();
        Ok(Plan::default())
    }
}

#[tokio::test(start_paused = true)]
async fn reconcile_of_over_a_second_is_logged_with_its_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(file.reopen().unwrap())).finish();
    let _default = tracing::subscriber::set_default(subscriber);
    let keys = ["900", "1100", "800"].map(|name| ObjectKey::new(id::CONFIG_MAPS, "tenant", name));
    let mut rng = shoal_world::entropy::Entropy::fork(&SeededEntropy::new(1));
    let guarded = Guarded { controller: &Delayed, guard: &ControllerGuard::default() };

    assert_eq!(guarded.reconcile(&keys, &Snapshot::default(), Timestamp(0), &mut rng).len(), 3);

    let log = std::fs::read_to_string(file.path()).unwrap();
    let expected = format!("slow reconcile controller=\"delayed\" key={} other_keys=0 duration_ms=1100", keys[1]);
    assert!(log.contains(&expected) && log.lines().count() == 1, "{log}");
}
