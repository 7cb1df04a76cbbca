//! Syntax of names, addresses and other strings, shared by CEL's libraries and by API validation.

pub mod address;
pub mod quoting;
pub mod syntax;
pub mod text;
pub mod time;
pub mod url;
