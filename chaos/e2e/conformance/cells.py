"""Runs one cell of the matrix, and compares its outcome with the documented one."""

import threading
import time
import traceback
from dataclasses import dataclass

import redis
from features import Feature, InMirror
from targets import Cell

# A feature makes dozens of requests, each with a deadline of its own. This limit only catches one that hangs.
HANG_SECONDS = 45
# A permanent condition must be reported without waiting for the client's timeout of 5 s.
REJECTION_SECONDS = 3
# A client notices a frozen node only through a timeout, so its first request to that node takes longer.
FROZEN_REJECTION_SECONDS = 5
# The conditions in which a node stops responding without closing its connections.
SILENT_CONDITIONS = ("frozen", "hung-disk")


@dataclass(frozen=True)
class Outcome:
    # The text in the table.
    label: str
    # Why the cell failed, or None if it conforms.
    failure: str | None = None


# The documented outcome of a write that needs every zone while a node has crashed.
ZONES_SHORT = Outcome("no zone")


def is_mirror_rejection(error: Exception) -> bool:
    reason = getattr(error, "reason", None)
    return reason == "NOT_HOME_ZONE" or isinstance(error, redis.ReadOnlyError) or "NOT_HOME_ZONE" in str(error)


def is_zone_missing(error: Exception) -> bool:
    """Returns whether a write failed for lack of a zone. One that was in flight during the crash has an unknown outcome."""
    return any(text in describe(error) for text in ("ZONES_SHORT", "LEVEL_NOT_REACHED", "not enough zones are reachable"))


def describe(error: Exception) -> str:
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename.endswith("features.py")]
    place = f" (features.py:{frames[-1].lineno})" if frames else ""
    return f"{getattr(error, 'reason', type(error).__name__)}: {' '.join(str(error).split())[:240]}{place}"


def must_be_rejected(feature: Feature, cell: Cell) -> bool:
    if cell.target.home == 0 or feature.in_mirror is InMirror.SERVED:
        return False
    return feature.in_mirror is InMirror.REJECTED or not cell.target.forward


def run_cell(feature: Feature, cell: Cell, condition: str) -> Outcome:
    errors: list[Exception] = []

    def run() -> None:
        try:
            feature.run(cell)
        except Exception as error:
            errors.append(error)

    started = time.monotonic()
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(HANG_SECONDS)
    seconds = time.monotonic() - started - cell.fill_seconds
    if thread.is_alive():
        return Outcome("HANG", f"no result after {HANG_SECONDS} s")
    has_crashed_node = condition in ("killed", *SILENT_CONDITIONS)
    if errors and has_crashed_node and cell.target.needs_all_zones and feature.writes and is_zone_missing(errors[0]):
        return ZONES_SHORT
    if not must_be_rejected(feature, cell):
        return Outcome("FAIL", describe(errors[0])) if errors else Outcome("ok")
    if not errors:
        return Outcome("FAIL", "succeeded, although a mirror must reject it")
    if not is_mirror_rejection(errors[0]):
        return Outcome("FAIL", describe(errors[0]))
    if seconds > (FROZEN_REJECTION_SECONDS if condition in SILENT_CONDITIONS else REJECTION_SECONDS):
        return Outcome("SLOW", f"rejected only after {seconds:.1f} s")
    return Outcome("rejected")
