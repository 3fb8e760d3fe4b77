"""The health and load of services, and the findings about them."""
