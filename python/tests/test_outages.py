"""Nodes that are down, and processes that are interrupted or done."""

import pickle
import signal
import subprocess
import sys

from cluster import ENDPOINTS, NODES, WEST, ClusterTest, address_of_nobody, shell

import meridian

# Who was started in the background ignores interrupts, and so would its children.
WAITS = """
import meridian, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
kv = meridian.connect(*sys.argv[1:])
with kv.watch("nothing/") as watch:
    print("waits", flush=True)
    next(watch)
"""


class Outages(ClusterTest):
    def test_a_node_that_is_down_is_an_error_with_facts_and_other_zones_help_those_who_may_ask_them(self) -> None:
        at_home = self.connect(zone=WEST, stay_in_zone=True, timeout=1)
        anywhere = self.connect(zone=WEST)
        anywhere.put(self.key(), "before")
        self.addCleanup(shell, f"start {NODES[WEST]}")
        shell(f"kill {NODES[WEST]}")

        with self.assertRaises(meridian.Unavailable) as down:
            at_home.get(self.key())
        self.assertEqual((down.exception.effect, down.exception.retry), ("none", True))
        anywhere.put(self.key("meanwhile"), "yes")
        anywhere.update(self.key("meanwhile"), lambda entry: f"{entry.text}, still")
        self.assertEqual(anywhere.get(self.key("meanwhile")).text, "yes, still")

    def test_an_address_where_nobody_listens_is_named(self) -> None:
        address = address_of_nobody(self)
        with self.assertRaisesRegex(meridian.Unavailable, address) as nobody:
            meridian.connect(address, timeout=0.2)
        self.assertEqual((nobody.exception.reason, nobody.exception.effect), ("UNREACHABLE", "none"))

    def test_endpoints_that_are_none_are_refused(self) -> None:
        for wrong in ("", "127.0.0.1", "http://127.0.0.1:7400"):
            with self.assertRaises(meridian.InvalidArgument):
                meridian.connect(wrong)
        with self.assertRaisesRegex(TypeError, "127.0.0.1:7400"):
            meridian.connect("127.0.0.1", 7400)  # type: ignore[arg-type]
        with self.assertRaises(meridian.NotFound):
            meridian.connect(*ENDPOINTS, zone="nowhere")
        for unset in ({"zone": ""}, {"keyspace": ""}):
            with self.assertRaisesRegex(ValueError, "is empty"):
                self.connect(**unset)

    def test_an_interrupt_ends_a_call_that_waits(self) -> None:
        command = [sys.executable, "-c", WAITS, *ENDPOINTS]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as waiting:
            assert waiting.stdout and waiting.stderr
            self.assertEqual(waiting.stdout.readline(), "waits\n")
            waiting.send_signal(signal.SIGINT)
            self.assertIn("KeyboardInterrupt", waiting.stderr.read())

    def test_a_client_that_is_closed_says_so_for_all_of_its_keyspaces(self) -> None:
        with meridian.connect(*ENDPOINTS) as client:
            default = client["default"]
            default.get("key")
        for keyspace in (client, default):
            with self.assertRaisesRegex(RuntimeError, "closed"):
                keyspace.get("key")

    def test_an_error_travels_between_processes(self) -> None:
        with self.assertRaises(meridian.VersionMismatch) as refused:
            self.kv.put(self.key(), "value", if_value="other")
        copy = pickle.loads(pickle.dumps(refused.exception))
        self.assertEqual(
            (str(copy), copy.reason, copy.op_id), (str(refused.exception), "VERSION_MISMATCH", refused.exception.op_id)
        )
