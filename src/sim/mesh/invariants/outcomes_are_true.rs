//! INV-M3: what a caller learns of its call is what has happened.

use std::collections::BTreeMap;

use super::Invariant;
use crate::mesh::history::{CallKind, CallOutcome, Execution, MeshHistory};
use shoal_model::CollectTree as _;

pub const INVARIANT: Invariant = Invariant {
    id: "INV-M3 outcomes-are-true",
    meaning: "An answered call was executed; an unsent, shed or rejected call was not.",
    check,
};

fn check(history: &MeshHistory) -> Result<(), String> {
    let done: BTreeMap<u64, &Execution> = history.executions.iter().map(|one| (one.call, one)).collect_tree();
    for (id, call) in &history.calls {
        let Some((at, outcome)) = &call.ended else { continue };
        let on = done.get(id);
        let problem = match outcome {
            CallOutcome::Answered(_, by) => match on {
                None => Some("answered, but never executed"),
                Some(on) if call.kind != CallKind::Stream && on.on != *by => {
                    Some("executed by another node than the response claims")
                }
                Some(_) => None,
            },
            CallOutcome::Unreachable | CallOutcome::Shed | CallOutcome::Refused(_) if on.is_some() => {
                Some("reported as unsent or rejected, but executed")
            }
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(format!(
                "call {id} ({:?} to {}), ended at {at:?} as {outcome:?}: {problem}",
                call.kind, call.to
            ));
        }
    }
    Ok(())
}
