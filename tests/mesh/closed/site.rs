//! One HTTPS site on three nodes, tried from another machine, from a pod and as a user of its namespace.
