"""Phi accrual failure detector: suspects a member whose silence is too unlikely, given its past response times."""

__version__ = "0.6.0"
