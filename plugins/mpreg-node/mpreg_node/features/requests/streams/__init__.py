"""Calls that stay in flight after their instance has accepted them."""
