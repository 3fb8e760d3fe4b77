"""Circuit breakers, outlier detection and the retry budget."""
