//! A table of nftables that is kept as it should be: changed by what is new, read back when somebody else was at work, and written
//! anew where it differs.

mod expiring;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use tokio::sync::Mutex;

use super::elements::{self, SetTypes};
use super::generation;
use crate::Error;
use shoal_model::CollectTree as _;

/// Definitions that are added before it is looked which of them nothing uses any more.
const MAX_ADDED: usize = 2048;

/// An element of a set or a map, as `nft -n` lists it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    /// The set.
    pub set: String,
    /// Its parts, with ` . ` between.
    pub key: String,
    /// Empty in a set.
    pub value: String,
}

impl Element {
    /// An element.
    pub fn new(set: impl Into<String>, key: String, value: String) -> Self {
        Self { set: set.into(), key, value }
    }
}

/// What a table should hold beside its frame.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// Sets and chains by name, as they are written. One that changes has another name.
    pub definitions: BTreeMap<Definition, String>,
    /// Elements.
    pub elements: BTreeSet<Element>,
}

/// A set or a chain; sets come first, since chains name them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Definition {
    /// A set or map.
    Set(String),
    /// A chain that others lead to. One that leads to further ones comes after them.
    Chain(u8, String),
}

/// The table.
pub struct KeptTable {
    family: &'static str,
    name: String,
    /// What is always there: sets, maps and the chains of hooks.
    frame: parking_lot::Mutex<String>,
    types: SetTypes,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    contents: Contents,
    expiring: expiring::ExpiringElements,
    /// Whether the kernel was given all of it.
    is_written: bool,
    /// The kernel's count of changes when the table was last known to be right.
    generation: Option<u32>,
    /// The listing without elements; `None` until somebody has had the time to look: it takes over a second where there are 100,000
    /// elements.
    skeleton: Option<String>,
    /// Definitions that were in use when that was looked at last.
    used: usize,
    /// Counts our own changes.
    changes: u64,
    /// For small changes, once there was one.
    socket: Option<rtnetlink::sys::Socket>,
}

impl KeptTable {
    /// A table of family `inet`. `frame` may hold no comments, and is what `nft` takes between the braces. Nothing is written yet.
    pub fn new(name: String, frame: String) -> Self {
        Self::in_family("inet", name, frame)
    }

    /// Like [`new`](Self::new), for a table of family `inet`, `ip`, `ip6` or `bridge`.
    pub fn in_family(family: &'static str, name: String, frame: String) -> Self {
        Self { family, name, types: SetTypes::of(&frame), frame: frame.into(), state: Mutex::default() }
    }

    /// Replaces the frame with one that has the same sets and maps, and rewrites the table if it differs.
    ///
    /// # Errors
    /// As [`set`](Self::set).
    pub async fn set_frame(&self, frame: String) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        let before = std::mem::replace(&mut *self.frame.lock(), frame.clone());
        if before == frame || !state.is_written {
            return Ok(());
        }
        state.changes += 1;
        self.write(&mut state).await
    }

    /// Makes the table hold `contents`: only what differs from what it holds goes to the kernel, in one transaction; the first time
    /// all of it, in place of what an earlier process left.
    ///
    /// # Errors
    /// Where `nft` is missing or refuses; the kernel has what it had then, and the next call writes all.
    pub async fn set(&self, contents: Contents) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        let removed: Vec<Element> = state.contents.elements.difference(&contents.elements).cloned().collect();
        let added: Vec<Element> = contents.elements.difference(&state.contents.elements).cloned().collect();
        self.apply(&mut state, &removed, &added, contents.definitions).await
    }

    /// Takes elements out and puts others in; `definitions` are those that these need.
    ///
    /// # Errors
    /// As [`set`](Self::set).
    pub async fn change(
        &self,
        removed: &[Element],
        added: &[Element],
        definitions: BTreeMap<Definition, String>,
    ) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        self.apply(&mut state, removed, added, definitions).await
    }

    /// Adds elements to sets of the frame with `flags dynamic,timeout`. After a failure, the next change writes all.
    pub async fn add_expiring(&self, elements: Vec<Element>, timeout: std::time::Duration) {
        let mut state = self.state.lock().await;
        for Element { set, key, .. } in elements {
            state.expiring.insert(set, key, timeout);
        }
        state.changes += 1;
        let commands = state.expiring.commands(&self.path());
        if std::mem::take(&mut state.is_written) && super::apply(&commands).await.is_ok() {
            state.is_written = true;
            state.generation = next(state.generation, generation::read().ok());
        }
    }

    async fn apply(
        &self,
        state: &mut State,
        removed: &[Element],
        added: &[Element],
        definitions: BTreeMap<Definition, String>,
    ) -> Result<(), Error> {
        let new: BTreeMap<Definition, String> =
            definitions.into_iter().filter(|(name, _)| !state.contents.definitions.contains_key(name)).collect_tree();
        let defines = !new.is_empty();
        state.changes += 1;
        let delta = if state.is_written { delta(&self.path(), removed, added, &new) } else { String::new() };
        for element in removed {
            state.contents.elements.remove(element);
        }
        state.contents.elements.extend(added.iter().cloned());
        state.contents.definitions.extend(new);
        if state.contents.definitions.len() > state.used + MAX_ADDED {
            self.drop_unused(state);
        }
        if state.is_written {
            let before = state.generation;
            if delta.is_empty() {
                return Ok(());
            }
            if let Some(transaction) = self.types.encode(self.family, &self.name, removed, added).filter(|_| !defines) {
                if let Some((socket, now)) = elements::commit(state.socket.take(), transaction).await {
                    (state.socket, state.generation) = (Some(socket), next(before, Some(now)));
                    return Ok(());
                }
            } else if super::apply(&delta).await.is_ok() {
                state.generation = next(before, generation::read().ok());
                if defines {
                    state.skeleton = None;
                }
                return Ok(());
            }
        }
        self.write(state).await
    }

    /// Compares the table with what it should be, where anything of nftables has changed since, and writes it anew where it
    /// differs; gives whether it did.
    ///
    /// # Errors
    /// As [`set`](Self::set).
    pub async fn repair(&self) -> Result<bool, Error> {
        let (now, is_known, changes) = {
            let state = self.state.lock().await;
            let now = generation::read()?;
            let is_known = state.generation == Some(now);
            if !state.is_written || is_known && state.skeleton.is_some() {
                return Ok(false);
            }
            (now, is_known, state.changes)
        };
        // Changes need not wait while `nft` prints, which takes seconds where there are 100,000 elements.
        let how: &[&str] = if is_known { &["-n", "-t"] } else { &["-n"] };
        let listing =
            super::list(&[how, &["list", "table", self.family, &self.name]].concat()).await?.unwrap_or_default();
        let (skeleton, elements) = parse(&listing);
        let mut state = self.state.lock().await;
        if !state.is_written || state.changes != changes || is_known && generation::read()? != now {
            // The listing is outdated. Changes of others alone must not put a repair off: they may never stop.
            return Ok(false);
        }
        let same =
            state.skeleton.as_ref().map_or_else(|| self.is_complete(&state, &skeleton), |known| *known == skeleton);
        if is_known || same && elements == state.contents.elements {
            (state.generation, state.skeleton) = (Some(now), Some(skeleton));
            return Ok(false);
        }
        self.write(&mut state).await?;
        Ok(true)
    }

    /// Whether a listing has every set and chain that there should be.
    fn is_complete(&self, state: &State, skeleton: &str) -> bool {
        let named = state.contents.definitions.keys().map(|definition| match definition {
            Definition::Set(name) | Definition::Chain(_, name) => name.as_str(),
        });
        let frame = self.frame.lock().clone();
        let of_frame = frame.lines().filter_map(|line| {
            let rest = ["map ", "set ", "chain "].into_iter().find_map(|kind| line.trim().strip_prefix(kind));
            rest?.split_whitespace().next()
        });
        let listed: BTreeSet<&str> = skeleton.lines().filter_map(|line| line.split_whitespace().nth(1)).collect_tree();
        named.chain(of_frame).all(|name| listed.contains(name))
    }

    /// Removes the table, whether or not it is there.
    ///
    /// # Errors
    /// Where `nft` is missing or refuses.
    pub async fn destroy(name: &str) -> Result<(), Error> {
        Self::destroy_in_family("inet", name).await
    }

    /// Like [`destroy`](Self::destroy), for a table of any family. A kernel without the family has no such table.
    ///
    /// # Errors
    /// If `nft` is missing or refuses.
    pub async fn destroy_in_family(family: &str, name: &str) -> Result<(), Error> {
        match super::apply(&format!("add table {family} {name}\ndelete table {family} {name}\n")).await {
            Err(_) if family != "inet" && super::list(&["-t", "list", "table", family, name]).await?.is_none() => {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Family and name, as commands spell them.
    fn path(&self) -> String {
        format!("{} {}", self.family, self.name)
    }

    async fn write(&self, state: &mut State) -> Result<(), Error> {
        let (name, frame) = (&self.path(), self.frame.lock().clone());
        let mut text = format!("add table {name}\ndelete table {name}\ntable {name} {{\n{frame}}}\n");
        let elements: Vec<Element> = state.contents.elements.iter().cloned().collect();
        text.push_str(&delta(name, &[], &elements, &state.contents.definitions));
        text.push_str(&state.expiring.commands(name));
        state.is_written = false;
        let before = generation::read().ok();
        super::apply(&text).await?;
        (state.is_written, state.generation, state.skeleton) = (true, next(before, generation::read().ok()), None);
        Ok(())
    }

    /// Forgets chains and sets that no element names, and has all written anew.
    fn drop_unused(&self, state: &mut State) {
        let named: BTreeSet<&str> =
            state.contents.elements.iter().flat_map(|one| [one.set.as_str(), target(&one.value)]).collect_tree();
        let texts: Vec<String> = state.contents.definitions.values().cloned().collect();
        state.contents.definitions.retain(|definition, _| {
            let (Definition::Set(name) | Definition::Chain(_, name)) = definition;
            let by_rule = [format!("@{name}"), format!("goto {name}")];
            named.contains(name.as_str()) || texts.iter().any(|text| by_rule.iter().any(|words| text.contains(words)))
        });
        state.used = state.contents.definitions.len();
        state.is_written = false;
    }
}

/// The kernel's count after a change of ours: only where nobody else changed anything in between is it sure that the table is right.
fn next(before: Option<u32>, now: Option<u32>) -> Option<u32> {
    now.filter(|now| before.is_some_and(|before| before.wrapping_add(1) == *now))
}

/// The chain that a verdict leads to.
fn target(verdict: &str) -> &str {
    verdict.strip_prefix("goto ").or_else(|| verdict.strip_prefix("jump ")).unwrap_or(verdict)
}

/// One transaction. What goes comes before what is new: an element may only change its value.
fn delta(table: &str, removed: &[Element], added: &[Element], new: &BTreeMap<Definition, String>) -> String {
    let mut text = String::new();
    for (definition, body) in new {
        match definition {
            Definition::Set(name) => {
                let kind = if body.contains(" : ") { "map" } else { "set" };
                let _ = writeln!(text, "add {kind} {table} {name} {{ {body} }}");
            }
            Definition::Chain(_, name) => {
                let _ = writeln!(text, "add chain {table} {name}");
                for rule in body.lines() {
                    let _ = writeln!(text, "add rule {table} {name} {rule}");
                }
            }
        }
    }
    for (verb, elements) in [("delete", removed), ("add", added)] {
        let mut sets: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for Element { set, key, value } in elements {
            let with_value = verb == "add" && !value.is_empty();
            sets.entry(set).or_default().push(if with_value { format!("{key} : {value}") } else { key.clone() });
        }
        for (set, elements) in sets {
            let _ = writeln!(text, "{verb} element {table} {set} {{ {} }}", elements.join(", "));
        }
    }
    text
}

/// A listing without elements, and the elements. Those that packets add and time takes away count for nothing.
fn parse(listing: &str) -> (String, BTreeSet<Element>) {
    let (mut skeleton, mut elements) = (String::new(), BTreeSet::new());
    let (mut set, mut is_dynamic, mut open) = ("", false, None::<String>);
    for line in listing.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("map ").or_else(|| line.strip_prefix("set ")) {
            (set, is_dynamic) = (name.trim_end_matches(" {"), false);
        }
        is_dynamic |= line.starts_with("flags") && line.contains("dynamic");
        let begins = line.strip_prefix("elements = {");
        let Some(more) = begins.or(open.is_some().then_some(line)) else {
            let _ = writeln!(skeleton, "{line}");
            continue;
        };
        let mut text = open.take().unwrap_or_default();
        text.push_str(more);
        if !more.ends_with('}') {
            open = Some(text);
        } else if !is_dynamic {
            elements.extend(text.trim_end_matches('}').split(',').map(|one| element(set, one.trim())));
        }
    }
    (skeleton, elements)
}

fn element(set: &str, text: &str) -> Element {
    let (key, value) = text.split_once(" : ").unwrap_or((text, ""));
    Element::new(set, key.trim().to_owned(), value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_read_as_it_was_written() {
        let listing = "table inet t {
	map to {
		type ipv4_addr . inet_proto . inet_service : verdict
		elements = { 10.96.0.5 . 6 . 80 : goto to4_2,
			     10.96.0.6 . 6 . 80 : drop }
	}

	map seen {
		type ipv4_addr
		flags dynamic,timeout
		elements = { 10.0.0.1 timeout 30s expires 2s }
	}
}
";
        let (skeleton, elements) = parse(listing);
        let wanted = [("10.96.0.5 . 6 . 80", "goto to4_2"), ("10.96.0.6 . 6 . 80", "drop")];
        let wanted = wanted.map(|(key, value)| Element::new("to", key.to_owned(), value.to_owned()));
        assert_eq!(elements, BTreeSet::from(wanted.clone()));
        assert!(skeleton.contains("map to") && !skeleton.contains("10."), "{skeleton}");
        assert_eq!(
            delta("inet t", &wanted[..1], &wanted[1..], &BTreeMap::new()),
            "delete element inet t to { 10.96.0.5 . 6 . 80 }\nadd element inet t to { 10.96.0.6 . 6 . 80 : drop }\n"
        );
    }
}
