"""A Kubernetes cluster with the layout of k3s, and Shoal nodes beside it, for the soak and the bench of `shoal import`."""
