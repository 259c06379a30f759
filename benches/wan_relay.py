"""Emulates a WAN for wan.sh and catch-up.sh: forwards IP packets between the TUN devices wan1, wan2 and wan3 after a delay.

Zone N has the address 10.201.N.1. A relay in user space works on kernels that do not have the netem queueing discipline.

SIGUSR1 partitions zone 3 from the others, or ends that partition. SIGUSR2 turns on the bandwidth limit of --mbit.
"""

import argparse
import fcntl
import heapq
import itertools
import os
import random
import select
import signal
import struct
import time
from dataclasses import dataclass, field
from typing import NoReturn

ZONES = (1, 2, 3)
ROUND_TRIP_SECONDS = {(1, 2): 0.060, (2, 3): 0.100, (1, 3): 0.140}
# A link with a bandwidth limit drops the packets that would wait for longer.
QUEUE_SECONDS = 0.050

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000

IPV4_HEADER_BYTES = 20
# The offset of the third byte of the destination address, which is the zone.
DESTINATION_ZONE_OFFSET = 18


@dataclass
class Links:
    """The links between the zones, one for each direction."""

    round_trips: dict[tuple[int, int], float]
    loss_percent: float
    mbit: float | None = None
    is_partitioned: bool = False
    busy_until: dict[tuple[int, int], float] = field(default_factory=dict)
    rng: random.Random = field(default_factory=lambda: random.Random(42))

    def arrival(self, source: int, destination: int, size: int) -> float | None:
        """Returns the time at which a packet that is sent now arrives, or None if it is lost."""
        round_trip = self.round_trips.get((min(source, destination), max(source, destination)))
        is_cut = self.is_partitioned and ZONES[-1] in (source, destination)
        if round_trip is None or is_cut or self.rng.uniform(0, 100) < self.loss_percent:
            return None

        sent = now = time.monotonic()
        if self.mbit is not None:
            sent = max(now, self.busy_until.get((source, destination), 0.0)) + size * 8 / (self.mbit * 1e6)
            if sent > now + QUEUE_SECONDS:
                return None
            self.busy_until[source, destination] = sent
        return sent + round_trip / 2


def create_tun_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return device


def destination_zone(packet: bytes) -> int:
    """Returns the zone that a packet is addressed to, or 0 if it is not an IPv4 packet."""
    is_ipv4 = len(packet) >= IPV4_HEADER_BYTES and packet[0] >> 4 == 4
    return packet[DESTINATION_ZONE_OFFSET] if is_ipv4 else 0


def relay(devices: dict[int, int], links: Links) -> NoReturn:
    zone_of_device = {device: zone for zone, device in devices.items()}
    # Breaks ties, so that packets that are due at the same time keep their order.
    sequence = itertools.count()
    # A heap of (due time, sequence number, destination zone, packet). It holds the traffic of one delay and one queue.
    in_flight: list[tuple[float, int, int, bytes]] = []
    while True:
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, _, destination, packet = heapq.heappop(in_flight)
            os.write(devices[destination], packet)
        timeout = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        readable, _, _ = select.select(list(zone_of_device), [], [], timeout)
        for device in readable:
            packet = os.read(device, 65536)
            source, destination = zone_of_device[device], destination_zone(packet)
            arrival = links.arrival(source, destination, len(packet))
            if arrival is not None:
                heapq.heappush(in_flight, (arrival, next(sequence), destination, packet))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loss-percent", type=float, default=0.0, help="the percentage of packets to drop")
    parser.add_argument("--round-trip-ms", type=float, help="the round trip between any two zones")
    parser.add_argument("--mbit", type=float, help="the bandwidth of each link in Mbit/s, from SIGUSR2 on")
    arguments = parser.parse_args()

    links = Links(ROUND_TRIP_SECONDS, arguments.loss_percent)
    if arguments.round_trip_ms is not None:
        links.round_trips = dict.fromkeys(ROUND_TRIP_SECONDS, arguments.round_trip_ms / 1000)
    signal.signal(signal.SIGUSR1, lambda *_: setattr(links, "is_partitioned", not links.is_partitioned))
    signal.signal(signal.SIGUSR2, lambda *_: setattr(links, "mbit", arguments.mbit))

    devices = {zone: create_tun_device(f"wan{zone}") for zone in ZONES}
    print("READY", flush=True)
    relay(devices, links)


if __name__ == "__main__":
    main()
