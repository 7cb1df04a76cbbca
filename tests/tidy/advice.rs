//! Every message that advises a removal is listed in `advice.txt`. If data is lost, the message says so and a test follows it.

use std::fs;

use super::{LITERALS, read};
use crate::{none, root, walk};

const LIST: &str = "tests/tidy/advice.txt";

fn advises_removal(message: &str) -> bool {
    let text = message.to_lowercase();
    let is_imperative = |verb: &str| {
        ["; ", ": ", ", ", ". ", " or ", " first ", " then "]
            .iter()
            .any(|lead| text.contains(&format!("{lead}{verb} ")))
    };
    let names_command = text.contains("`rm ") || (text.contains("--purge") && text.contains(' '));
    !text.starts_with("examples:") && (is_imperative("remove") || is_imperative("delete") || names_command)
}

#[test]
fn advice_to_remove_names_the_loss_and_has_a_test() {
    let list = read(LIST);
    let lines = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split(" | ").collect()).collect();
    let messages: Vec<_> = LITERALS.iter().filter(|literal| advises_removal(&literal.text)).collect();
    let mut files = Vec::new();
    walk(&root().join("tests"), &mut files);
    walk(&root().join("src"), &mut files);
    let tests: String = files.iter().filter_map(|file| fs::read_to_string(file).ok()).collect();
    let mut faults = Vec::new();
    for message in &messages {
        let fault = match rows.iter().find(|row| message.text.contains(row[0])).map(Vec::as_slice) {
            Some([_, loss, _]) if !message.text.contains(*loss) => format!("the message must say `{loss}`"),
            Some([_, _, test]) if !tests.contains(&format!("fn {test}(")) => format!("there is no test {test}"),
            Some([_] | [_, _, _]) => continue,
            _ => format!("advise a step that loses nothing, or add the message to {LIST}"),
        };
        faults.push(format!("{}:{}: {fault}", message.file, message.line));
    }
    let unused = rows.iter().filter(|row| !messages.iter().any(|message| message.text.contains(row[0])));
    faults.extend(unused.map(|row| format!("{LIST}: no message contains `{}`", row[0])));
    none(&faults);
}
