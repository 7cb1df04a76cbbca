//! What a join checks, and what a token admits.
