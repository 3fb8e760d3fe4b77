"""Calls of services: their states, and the handlers that a program's functions become."""
