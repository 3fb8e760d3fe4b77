"""Uniqueness of node ids."""
