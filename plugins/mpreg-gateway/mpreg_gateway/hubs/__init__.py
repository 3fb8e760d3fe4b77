"""The protocol between a gateway and other hubs: tickets, leases, reports and tunnels."""
