"""The conformance kit: checks that a strategy keeps its contract, without a deployment."""
