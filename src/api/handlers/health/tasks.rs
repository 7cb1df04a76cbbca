//! The node's supervised tasks as a readiness check, as metrics and as part of the status response.

use std::fmt::Write as _;

use shoal_model::SharedSort as _;
use shoal_plan::cluster::status::TaskSummary;
use shoal_world::task::{TaskReport, TaskState, Tasks};

/// A task counts as failing after this many consecutive failures, even while it runs.
const REPEATED_FAILURES: u32 = 3;
/// Maximum number of values of the `task` label. Failing tasks are exported first.
const MAX_LABEL_VALUES: usize = 256;

/// Summarizes all tasks, sorted by name.
pub fn summaries(tasks: &Tasks) -> Vec<TaskSummary> {
    tasks.report().into_iter().map(summary).collect()
}

/// `shoal_task_up` and `shoal_task_restarts_total` in the Prometheus text format.
pub(crate) fn metrics(mut tasks: Vec<TaskSummary>) -> String {
    tasks.shared_sort_by_key(|task| !task.failing);
    tasks.truncate(MAX_LABEL_VALUES);
    let mut text = String::new();
    let mut family = |name: &str, kind: &str, help: &str, value: fn(&TaskSummary) -> u64| {
        let _ = writeln!(text, "# HELP {name} {help}.\n# TYPE {name} {kind}");
        for task in &tasks {
            let label = task.name.replace(['"', '\\', '\n'], "_");
            let _ = writeln!(text, "{name}{{task=\"{label}\"}} {}", value(task));
        }
    };
    family("shoal_task_up", "gauge", "1 if the supervised task is running", |task| u64::from(task.up));
    family("shoal_task_restarts_total", "counter", "Number of restarts of the supervised task", |task| task.restarts);
    text
}

fn summary(task: TaskReport) -> TaskSummary {
    let up = task.state == TaskState::Running;
    let failing = !up || task.recent_failures >= REPEATED_FAILURES;
    TaskSummary { name: task.name, up, failing, restarts: task.restarts, last_failure: task.last_failure }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_set_is_bounded_and_keeps_failing_tasks() {
        let task = |index| TaskSummary { name: format!("t{index}"), up: true, ..TaskSummary::default() };
        let mut tasks: Vec<_> = (0..2 * MAX_LABEL_VALUES).map(task).collect();
        tasks.push(TaskSummary { name: "a\"b".into(), failing: true, ..TaskSummary::default() });
        let text = metrics(tasks);
        assert_eq!(text.lines().filter(|line| line.starts_with("shoal_task_up{")).count(), MAX_LABEL_VALUES);
        assert!(text.contains("shoal_task_up{task=\"a_b\"} 0\n"), "{text}");
    }
}
