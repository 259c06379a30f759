"""Trace ids in the slow log."""

import asyncio
import json
import os
import subprocess

from cluster import EAST, ENDPOINTS, PATIENCE_S, ClusterTest

import meridian
import meridian.aio


class Tracing(ClusterTest):
    """A write that waits for all zones is slow, because the zones are far apart."""

    def setUp(self):
        super().setUp()
        self.traceparent = f"00-{os.urandom(16).hex()}-00f067aa0ba902b7-01"

    def traced_keys(self):
        command = ["kv", "--json", "slowlog", "--trace", self.traceparent]
        for _ in range(10):
            if (log := subprocess.run(command, capture_output=True, check=False)).returncode == 0:
                return {json.loads(line).get("key") for line in log.stdout.splitlines()}
        self.fail(log.stderr)

    def test_only_the_requests_in_the_block_have_the_trace_id(self):
        with meridian.trace(self.traceparent):
            self.kv.put(self.key("inside"), "x", level=meridian.zones(3))
        self.kv.put(self.key("after"), "x", level=meridian.zones(3))
        self.assertEqual(self.traced_keys(), {self.key("inside")})

    def test_concurrent_tasks_keep_their_own_trace(self):
        async def put(client, name, traceparent):
            with meridian.trace(traceparent):
                await client.put(self.key(name), "x", level=meridian.zones(3))

        async def main():
            async with await meridian.aio.connect(*ENDPOINTS, zone=EAST, timeout=PATIENCE_S) as client:
                await asyncio.gather(put(client, "traced", self.traceparent), put(client, "other", None))

        asyncio.run(main())
        self.assertEqual(self.traced_keys(), {self.key("traced")})

    def test_malformed_traceparent_is_rejected(self):
        with self.assertRaises(meridian.InvalidArgument), meridian.trace("00-nonsense"):
            pass
