//! Whole answers to what is refused or warned of, as a table of requests.

use super::*;

const NAMESPACE: &str = "/api/v1/namespaces/default";

/// What a client sees: warnings, then the code and the `Status`; of a success only the code.
fn shown(reply: &TestResponse) -> String {
    let warnings = reply.headers.get_all("warning").iter().map(|text| format!("! {}\n", text.to_str().unwrap()));
    let status = if reply.code < 300 { String::new() } else { format!(" {}", reply.body) };
    format!("{}> {}{status}\n", warnings.collect::<String>(), reply.code)
}

#[tokio::test]
async fn refusals_and_warnings_are_those_of_kubernetes() {
    let api = TestApi::start().await;
    let table = include_str!("answers.txt");
    let mut now = String::new();
    for block in table.split("\n\n") {
        let asked: Vec<&str> = block.lines().filter(|line| !line.starts_with(['>', '!'])).collect();
        now += &format!("{}\n", asked.join("\n"));
        if let [.., request, body] = asked[..]
            && !body.starts_with('#')
        {
            let (method, path) = request.split_once(' ').unwrap();
            let path = if path.starts_with('/') { path.to_owned() } else { format!("{NAMESPACE}/{path}") };
            let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
            now += &shown(&api.with(method, &path, &[("content-type", kind)], body.to_owned()).await);
        }
        now.push('\n');
    }
    assert!(now.trim() == table.trim(), "the table is now:\n{now}");
}
