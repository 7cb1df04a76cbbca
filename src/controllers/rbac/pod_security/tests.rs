//! The entries and labels of delegated namespaces.
