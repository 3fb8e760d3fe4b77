"""The protocol between clients and hubs: messages, internal services, payloads, and the outcomes of requests."""
