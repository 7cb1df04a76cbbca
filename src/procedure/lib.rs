//! Pure planners of procedures that take several steps on several nodes.

pub mod copies;
pub mod image_catalog;
pub mod image_upkeep;
pub mod undo;
pub mod upgrade;
pub mod volume_move;
