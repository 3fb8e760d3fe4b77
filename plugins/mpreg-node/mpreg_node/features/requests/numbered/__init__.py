"""The node's side of `LoadBalancer` and `InstanceSearch`, whose attempts and searches have numbers."""
