//! Rules for services on a pretended machine: only written down.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_node::net::frontends::{Backends, Changed, Frontend};

use crate::Error;
use crate::network::services::ServiceRules;

/// The [`ServiceRules`] that lead nobody.
#[derive(Default)]
pub struct HollowServices(Mutex<BTreeMap<Frontend, Arc<Backends>>>);

#[async_trait]
impl ServiceRules for HollowServices {
    async fn change(&self, changed: &Changed) -> Result<(), Error> {
        let mut table = self.0.lock();
        for (frontend, backends) in changed {
            match backends {
                Some(backends) => table.insert(*frontend, Arc::clone(backends)),
                None => table.remove(frontend),
            };
        }
        Ok(())
    }

    fn known(&self) -> Vec<Frontend> {
        self.0.lock().keys().copied().collect()
    }

    async fn repair(&self) -> Result<bool, Error> {
        Ok(false)
    }
}
