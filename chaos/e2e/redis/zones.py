"""redis-py on three zones, of which one is cut off: all go on, and afterwards all agree. Expects KV_ENDPOINTS, and kv in the path."""

import redis
from demo import HOSTS, expect, kv

ZONES = [redis.Redis(host=host, port=7403, decode_responses=True) for host in HOSTS]


def shown(key: str) -> set[object]:
    return {zone.get(key) for zone in ZONES}


kv("keyspace", "alter", "default", "--conflicts", "newest")
listener = ZONES[1].pubsub()
listener.subscribe("news")
assert listener.get_message(timeout=30)["type"] == "subscribe"
kv("fault", "block", "us-east", "eu-west")
kv("fault", "block", "us-east", "ap-south")
ZONES[0].publish("news", "lost in the cut")
for number in range(100):
    for zone in ZONES:
        zone.incr("likes")
    with ZONES[number % 2].pipeline() as limit:
        limit.incr("hits")
        limit.expire("hits", 20)
        limit.execute()
ZONES[0].set("greeting", "howdy")
ZONES[1].set("greeting", "bonjour")
assert ZONES[0].wait(1, 200) == 0, "a zone that is cut off told another of a write"
kv("fault", "heal")
expect("the sum of all zones", lambda: shown("likes") == {"300"})
expect("the newest of both", lambda: shown("greeting") == {"bonjour"})
expect("what lost is kept", lambda: "greeting" in kv("conflicts"))
expect("a limit that ends in every zone", lambda: shown("hits") == {None})
ZONES[0].set("greeting", "hello")
assert ZONES[0].wait(2, 20_000) == 2
ZONES[0].publish("news", "healed")
assert listener.get_message(timeout=30)["data"] == "healed"
