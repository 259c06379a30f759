"""Programs and event loops that end while the native module is still active."""

import asyncio
import gc
import os
import subprocess
import sys

from cluster import ENDPOINTS, PATIENCE_S, ClusterTest

import meridian
from meridian import aio

PROGRAM = """
import asyncio, atexit, sys

async def put(value):
    loop = asyncio.get_running_loop()
    loop.call_soon_threadsafe = lambda *_, **__: print("called from another thread")
    async with aio.connect(sys.argv[1], timeout=60) as kv:
        await kv.put(sys.argv[2], value)

def run(value):
    loop = asyncio.new_event_loop()
    loop.run_until_complete(put(value))
    loop.close()

atexit.register(run, "at exit")
from meridian import aio
run("first")
"""


class Exit(ClusterTest):
    def test_no_native_thread_calls_python_and_calls_work_until_the_exit(self) -> None:
        command = [sys.executable, "-c", PROGRAM, ENDPOINTS[0], self.key()]
        result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=PATIENCE_S)

        self.assertEqual((result.returncode, result.stdout, result.stderr), (0, "", ""))
        self.assertEqual(self.kv.get(self.key(), level=meridian.zones(3)).text, "at exit")

    def test_closed_loops_keep_no_descriptors(self) -> None:
        async def connect() -> aio.Client:
            return await aio.connect(*ENDPOINTS, timeout=PATIENCE_S)

        client = asyncio.run(connect())
        self.addCleanup(client.close)
        before = len(os.listdir("/dev/fd"))
        for _ in range(50):
            asyncio.run(client.get(self.key()))
        gc.collect()

        self.assertLess(len(os.listdir("/dev/fd")), before + 50)
