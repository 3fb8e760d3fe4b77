"""Five regions on five continents, with links of 100 Mbit/s that lose 0.1 % of the packets.

The round trips are mean pings between AWS's us-east-1, eu-central-1, sa-east-1, af-south-1 and ap-southeast-1, rounded.
They are from `latency_aws/2020_06_05` of github.com/vitorenesduarte/fantoch (MIT or Apache-2.0).
"""

from slow_switch import Way

REGIONS = ("us", "eu", "sa", "af", "ap")
ROUND_TRIPS_MS = {
    "us": {"eu": 86, "sa": 113, "af": 216, "ap": 236},
    "eu": {"sa": 203, "af": 199, "ap": 178},
    "sa": {"af": 329, "ap": 338},
    "af": {"ap": 357},
}
LINKS = {
    (one, other): Way(round_trip_ms / 2, loss=0.001, mbit=100)
    for one, others in ROUND_TRIPS_MS.items()
    for other, round_trip_ms in others.items()
}
