"""Request routing: admission control, load balancing, circuit breakers, retries, hedged requests and replies."""
