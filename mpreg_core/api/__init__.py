"""The types and protocols that programs and services use, at a client and at a node alike."""
