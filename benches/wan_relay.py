"""Emulates a WAN for wan.sh: forwards IP packets between the TUN devices wan1, wan2 and wan3 after a delay.

Zone N has the address 10.201.N.1. A relay in user space works on kernels that do not have the netem queueing discipline.
"""

import argparse
import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import time
from typing import NoReturn

ZONES = (1, 2, 3)
ROUND_TRIP_SECONDS = {(1, 2): 0.060, (2, 3): 0.100, (1, 3): 0.140}

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000

IPV4_HEADER_BYTES = 20
# The offset of the third byte of the destination address, which is the zone.
DESTINATION_ZONE_OFFSET = 18


def create_tun_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return device


def destination_zone(packet: bytes) -> int:
    """Returns the zone that a packet is addressed to, or 0 if it is not an IPv4 packet."""
    is_ipv4 = len(packet) >= IPV4_HEADER_BYTES and packet[0] >> 4 == 4
    return packet[DESTINATION_ZONE_OFFSET] if is_ipv4 else 0


def relay(devices: dict[int, int], loss_percent: float) -> NoReturn:
    zone_of_device = {device: zone for zone, device in devices.items()}
    rng = random.Random(42)
    # Breaks ties, so that packets that are due at the same time keep their order.
    sequence = itertools.count()
    # A heap of (due time, sequence number, destination zone, packet). It holds at most 70 ms of traffic.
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
            round_trip = ROUND_TRIP_SECONDS.get((min(source, destination), max(source, destination)))
            if round_trip is not None and rng.uniform(0, 100) >= loss_percent:
                heapq.heappush(in_flight, (time.monotonic() + round_trip / 2, next(sequence), destination, packet))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loss-percent", type=float, default=0.0, help="the percentage of packets to drop")
    arguments = parser.parse_args()
    devices = {zone: create_tun_device(f"wan{zone}") for zone in ZONES}
    print("READY", flush=True)
    relay(devices, arguments.loss_percent)


if __name__ == "__main__":
    main()
