//! Pod Security for users of a namespace, and access to credentials.
