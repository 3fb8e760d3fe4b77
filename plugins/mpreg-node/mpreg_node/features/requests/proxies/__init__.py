"""Calls whose bytes a proxy carries, such as the gateway. The node schedules them, and the proxy connects."""
