"""The modules of benches/kubernetes.py."""
