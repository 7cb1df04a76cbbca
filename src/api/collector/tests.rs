//! The collector against nodes that answer, hang or misbehave.
