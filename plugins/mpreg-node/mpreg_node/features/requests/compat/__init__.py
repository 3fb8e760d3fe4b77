"""The node's side of `LoadBalancer` and `InstanceSearch`, the API of 0.2.0 to 0.4.0 for proxies."""
