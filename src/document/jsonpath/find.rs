//! The walk of a path through an object.

use std::cmp::Ordering;

use serde_json::Value;

use super::{Comparison, Filter, Slice, Step};

/// Values that a walk looks at: some more than the largest object has, for `..` and unions may see a value more than once.
const VISITS_MAX: usize = 1_000_000;

/// `None` where Kubernetes fails, or where there was too much to look at.
pub fn find<'v>(steps: &'v [Step], object: &'v Value) -> Option<Vec<&'v Value>> {
    Walk { left: VISITS_MAX }.steps(steps, vec![object])
}

/// Applies each step to each value on its own, so that a failure drops only that value.
pub fn find_lenient<'v>(steps: &'v [Step], object: &'v Value) -> Vec<&'v Value> {
    let mut walk = Walk { left: usize::MAX };
    steps.iter().fold(vec![object], |values, step| {
        values.into_iter().filter_map(|value| walk.step(step, &[value])).flatten().collect()
    })
}

struct Walk {
    left: usize,
}

impl Walk {
    fn spend(&mut self, visits: usize) -> Option<()> {
        self.left = self.left.checked_sub(visits)?;
        Some(())
    }

    fn steps<'v>(&mut self, steps: &'v [Step], from: Vec<&'v Value>) -> Option<Vec<&'v Value>> {
        steps.iter().try_fold(from, |values, step| self.step(step, &values))
    }

    fn step<'v>(&mut self, step: &'v Step, values: &[&'v Value]) -> Option<Vec<&'v Value>> {
        self.spend(values.len())?;
        match step {
            Step::Field(name) => Some(values.iter().filter_map(|value| value.as_object()?.get(name)).collect()),
            Step::Quoted { parts, whole } => {
                let found = self.steps(parts, values.to_vec())?;
                let by_name = || values.iter().filter_map(|value| value.as_object()?.get(whole)).collect();
                Some(if found.is_empty() { by_name() } else { found })
            }
            Step::Wildcard => {
                let children = values.iter().flat_map(|value| children(value));
                children.map(|child| self.spend(1).map(|()| child)).collect()
            }
            Step::Descend => {
                let mut found = Vec::new();
                values.iter().try_for_each(|value| self.descend(value, &mut found))?;
                Some(found)
            }
            Step::Slice(slice) => self.slice(*slice, values),
            Step::Union(parts) => {
                let mut found = Vec::new();
                for part in parts {
                    found.extend(self.steps(part, values.to_vec())?);
                }
                Some(found)
            }
            Step::Filter(filter) => self.filter(filter, values),
            Step::Literal(literal) => Some(values.iter().map(|_| literal).collect()),
        }
    }

    /// No deeper than the object is, which its decoder bounds.
    fn descend<'v>(&mut self, value: &'v Value, found: &mut Vec<&'v Value>) -> Option<()> {
        self.spend(1)?;
        let mut below = children(value).peekable();
        if below.peek().is_some() {
            found.push(value);
        }
        below.try_for_each(|child| self.descend(child, found))
    }

    fn slice<'v>(&mut self, slice: Slice, values: &[&'v Value]) -> Option<Vec<&'v Value>> {
        let mut found = Vec::new();
        for value in values.iter().filter(|value| !value.is_null()) {
            let items = value.as_array()?;
            let (from, to) = slice.bounds(items.len())?;
            if from == to {
                return Some(found);
            }
            let step = usize::try_from(slice.step.unwrap_or(1)).ok().filter(|step| *step > 0)?;
            let range = items.get(from..to)?;
            self.spend(range.len())?;
            found.extend(range.iter().step_by(step));
        }
        Some(found)
    }

    fn filter<'v>(&mut self, filter: &'v Filter, values: &[&'v Value]) -> Option<Vec<&'v Value>> {
        let mut found = Vec::new();
        for value in values {
            for item in value.as_array()? {
                self.spend(1)?;
                if self.passes(filter, item)? {
                    found.push(item);
                }
            }
        }
        Some(found)
    }

    fn passes(&mut self, filter: &Filter, item: &Value) -> Option<bool> {
        let left = self.steps(&filter.left, vec![item]);
        let Some((comparison, right)) = &filter.right else {
            return Some(left.is_some_and(|found| !found.is_empty()));
        };
        let right = self.steps(right, vec![item])?;
        match (left?.as_slice(), right.as_slice()) {
            ([], _) | (_, []) => Some(false),
            ([left], [right]) => comparison.holds(left, right),
            _ => None,
        }
    }
}

impl Slice {
    /// First item, and the one behind the last; `None` outside of the list.
    fn bounds(self, length: usize) -> Option<(usize, usize)> {
        let length = i64::try_from(length).ok()?;
        let from = if self.from < 0 { self.from.checked_add(length)? } else { self.from };
        let to = match self.to {
            None => length,
            Some(to) if to < 0 || (to == 0 && self.single) => to.checked_add(length)?,
            Some(to) => to,
        };
        if from == to {
            return Some((0, 0));
        }
        let fits = (0..length).contains(&from) && (from..=length).contains(&to);
        if fits { Some((usize::try_from(from).ok()?, usize::try_from(to).ok()?)) } else { None }
    }
}

impl Comparison {
    /// `None` where the two cannot be compared: an integer with a fraction, for instance.
    fn holds(self, left: &Value, right: &Value) -> Option<bool> {
        let order = match (left, right) {
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Bool(left), Value::Bool(right)) if matches!(self, Self::Equal | Self::NotEqual) => {
                Some(left.cmp(right))
            }
            (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
                (Some(left), Some(right)) => Some(left.cmp(&right)),
                (None, None) => left.as_f64()?.partial_cmp(&right.as_f64()?),
                _ => None,
            },
            _ => None,
        }?;
        Some(match self {
            Self::Equal => order == Ordering::Equal,
            Self::NotEqual => order != Ordering::Equal,
            Self::Less => order == Ordering::Less,
            Self::LessOrEqual => order != Ordering::Greater,
            Self::Greater => order == Ordering::Greater,
            Self::GreaterOrEqual => order != Ordering::Less,
        })
    }
}

fn children(value: &Value) -> Box<dyn Iterator<Item = &Value> + '_> {
    match value {
        Value::Array(items) => Box::new(items.iter()),
        Value::Object(fields) => Box::new(fields.values()),
        _ => Box::new(std::iter::empty()),
    }
}
