//! The series about the quorum, on which the shipped alerts depend.

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn quorum_metrics_of_an_idle_worker_show_the_loss_of_the_voters() {
    let segment = Segment::new();
    let mut voter = Machine::found(&segment, "a", "hollow");
    let worker = Machine::worker(&segment, "w", "hollow", &voter);
    voter.kubectl(&["create", "serviceaccount", "scraper"]);
    voter.kubectl(&["create", "clusterrole", "scraper", "--verb=get", "--resource=nodes/metrics"]);
    voter.kubectl(&["create", "clusterrolebinding", "s", "--clusterrole=scraper", "--serviceaccount=default:scraper"]);
    let bearer = format!("Authorization: Bearer {}", voter.kubectl(&["create", "token", "scraper"]).trim());
    let wait_for = |node: &Machine, expected: [&str; 4]| {
        let url = format!("https://{}:10250/metrics", node.ip);
        wait_until("the node reports its view of the quorum", PATIENCE, || {
            let page = node.run("curl", &["-ksf", "-m10", "--noproxy", "*", "-H", &bearer, &url])?;
            let values = ["has_leader", "is_leader", "voters", "voters_alive"].map(|name| {
                let prefix = format!("shoal_quorum_{name} ");
                page.lines().find_map(|line| line.strip_prefix(&prefix))
            });
            same(values, expected.map(Some))
        });
    };
    wait_for(&voter, ["1", "1", "1", "1"]);
    wait_for(&worker, ["1", "0", "1", "1"]);

    voter.kill_9();
    wait_for(&worker, ["0", "0", "1", "0"]);
}
