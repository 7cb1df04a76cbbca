//! Redirects to HTTPS, and the backends that the proxy may reach.
