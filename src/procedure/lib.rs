//! Pure planners of procedures that take several steps on several nodes.
