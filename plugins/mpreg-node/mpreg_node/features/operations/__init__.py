"""Diagnostics for operators: findings from the whole federation, an overview of all pools, and request traces."""
