"""Middleware around a program's calls, handlers and loops. Tracing is one."""
