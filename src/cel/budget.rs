//! Limits on evaluation.
//!
//! Cost is counted in Kubernetes' units, so that an expression passes here if it passes there. Those units miss some
//! work: `+` on two dynamic strings costs 1 whatever their length. A second counter, work, bounds that time and memory.

use crate::error::EvalError;

/// The cost limit of one evaluation.
pub const PER_CALL_LIMIT: u64 = 1_000_000;

/// The budget of one object's validation rules, or of one policy binding.
pub const RUNTIME_BUDGET: u64 = 10_000_000;

/// The budget of the match conditions of one webhook or policy.
pub const MATCH_CONDITIONS_BUDGET: u64 = 2_500_000;

/// Work that a unit of budget permits. A unit of work is about one byte allocated or read.
const WORK_PER_UNIT: u64 = 256;

const PER_CALL_WORK: u64 = PER_CALL_LIMIT * WORK_PER_UNIT;

/// Bytes that one evaluation may allocate, with the composited variables of its activation.
/// Freed memory is not subtracted.
const ALLOCATION_MAX: u64 = 64 << 20;

/// The work of visiting one value, and the memory of holding one in a list.
pub const VALUE_SIZE: usize = 32;

/// The memory of a small map, which is a whole B-tree node.
pub const MAP_SIZE: usize = 640;

/// The cost that several evaluations may use together.
#[derive(Debug, Clone)]
pub struct Budget {
    limit: u64,
    used: u64,
    work: u64,
}

impl Budget {
    /// A limit below [`PER_CALL_LIMIT`] also stops an evaluation early, with [`EvalError::OutOfBudget`].
    pub fn new(limit: u64) -> Self {
        Self { limit, used: 0, work: 0 }
    }

    pub fn used(&self) -> u64 {
        self.used
    }

    pub fn remaining(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }

    /// Starts one evaluation.
    pub fn meter(&self) -> Meter {
        let mut meter = Meter::default();
        self.resume(&mut meter);
        meter
    }

    /// Deducts what an evaluation has used since the last call.
    pub fn settle(&mut self, meter: &mut Meter) {
        self.used = self.used.saturating_add(meter.cost - meter.settled_cost);
        self.work = self.work.saturating_add(meter.work.min(PER_CALL_WORK).saturating_sub(meter.settled_work));
        meter.settled_cost = meter.cost;
        meter.settled_work = meter.work;
    }

    /// Limits a settled evaluation to the rest of the budget.
    pub fn resume(&self, meter: &mut Meter) {
        let work_left = self.limit.saturating_mul(WORK_PER_UNIT).saturating_sub(self.work);
        meter.cost_limit = meter.cost.saturating_add(self.remaining()).min(PER_CALL_LIMIT);
        meter.work_limit = meter.work.saturating_add(work_left).min(PER_CALL_WORK);
    }
}

/// The counters of one evaluation. Each method is called before the work that it pays for.
#[derive(Debug, Default)]
pub struct Meter {
    cost: u64,
    cost_limit: u64,
    settled_cost: u64,
    work: u64,
    work_limit: u64,
    settled_work: u64,
    pub(crate) allocated: u64,
}

impl Meter {
    /// Adds Kubernetes' cost units.
    #[inline]
    pub fn charge(&mut self, units: u64) -> Result<(), EvalError> {
        self.cost = self.cost.saturating_add(units);
        if self.cost > self.cost_limit { Err(exceeded(self.cost_limit < PER_CALL_LIMIT)) } else { Ok(()) }
    }

    /// Accounts for reading `bytes` bytes, or for `bytes / VALUE_SIZE` steps of a loop.
    #[inline]
    pub fn work(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.work = self.work.saturating_add(bytes as u64);
        if self.work > self.work_limit { Err(exceeded(self.work_limit < PER_CALL_WORK)) } else { Ok(()) }
    }

    /// The most that [`Self::work`] still accepts.
    pub(crate) fn work_left(&self) -> usize {
        usize::try_from(self.work_limit.saturating_sub(self.work)).unwrap_or(usize::MAX)
    }

    /// Accounts for allocating and filling `bytes` bytes.
    pub fn allocate(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.allocated = self.allocated.saturating_add(bytes as u64);
        if self.allocated > ALLOCATION_MAX { Err(EvalError::CostLimit) } else { self.work(bytes) }
    }

    /// Accounts for a list of `count` values.
    pub fn allocate_values(&mut self, count: usize) -> Result<(), EvalError> {
        self.allocate(count.saturating_mul(VALUE_SIZE))
    }
}

#[cold]
fn exceeded(limited_by_budget: bool) -> EvalError {
    if limited_by_budget { EvalError::OutOfBudget } else { EvalError::CostLimit }
}

/// The cost of reading a string of `size` characters: a tenth, rounded up.
pub fn traversal_cost(size: u64) -> u64 {
    // In floating point, to round exactly as cel-go does.
    (size as f64 * 0.1).ceil() as u64
}

/// The cost of matching a regular expression of `pattern` characters against a string of `text` characters.
pub fn regex_cost(text: u64, pattern: u64) -> u64 {
    traversal_cost(text.saturating_add(1)).saturating_mul(pattern.div_ceil(4))
}
