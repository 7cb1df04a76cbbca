//! The sampler on a hollow machine, in virtual time.
