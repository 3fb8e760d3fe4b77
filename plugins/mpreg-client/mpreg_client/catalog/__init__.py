"""The service catalog: a client's registrations, and watches."""
