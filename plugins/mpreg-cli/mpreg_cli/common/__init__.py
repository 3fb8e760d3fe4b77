"""The parts that the operators' commands share: the HTTP client, options and output."""
