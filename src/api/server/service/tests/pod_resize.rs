//! The subresources `pods/resize` and `pods/ephemeralcontainers`, as tables in the format of `edge_cases.txt`.

use super::TestApi;
use super::edge_cases::ask;

#[tokio::test]
async fn pod_resize_is_validated_and_admitted_as_by_kubernetes() {
    check(include_str!("resize.txt")).await;
}

#[tokio::test]
async fn ephemeral_containers_are_validated_and_admitted_as_by_kubernetes() {
    check(include_str!("ephemeral.txt")).await;
}

async fn check(table: &str) {
    let api = TestApi::start().await;
    let mut faults = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (request, expected) = line.split_once(" => ").expect(line);
        let (code, parts) = expected.split_at(3);
        let answer = ask(&api, request).await;
        let said = &answer.text;
        let holds = |part: &str| part.strip_prefix('!').map_or(said.contains(part), |absent| !said.contains(absent));
        if answer.code.to_string() != code || !parts.trim().split(" & ").all(holds) {
            faults.push(format!("{line}\n    {} {said}", answer.code));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
