"""The iterators of scans, watches and `follow`."""

from __future__ import annotations

import logging
import time
from types import TracebackType
from typing import Any, Generic, Iterator, Optional, Type, TypeVar

from . import _native
from .arguments import Time, millis
from .errors import Unavailable
from .results import Change, Entry, Shown, StateChange, change_of, entry_of, shown_of, state_change_of

T = TypeVar("T")
C = TypeVar("C", bound=Change)
W = TypeVar("W", bound="Changes[Any]")

log = logging.getLogger("meridian")
PAUSE_S = 1.0
"""Between two tries of a zone that does not answer."""


class Feed(Iterator[T], Generic[T]):
    """What comes piece by piece. Goes on where it was after an error."""

    def __init__(self, feed: _native.Feed) -> None:
        self._feed = feed

    def __next__(self) -> T:
        while True:
            facts = self._feed.take()
            if facts is not None:
                return self._made(facts)
            if not self._more():
                raise StopIteration

    def _made(self, facts: Any) -> T:
        raise NotImplementedError

    def _more(self) -> bool:
        return self._feed.more(None).wait()


class Scan(Feed[Entry]):
    """Entries in the order of their keys."""

    def _made(self, facts: Any) -> Entry:
        return entry_of(facts)


class Endless(Feed[T]):
    """A feed that ends when it is closed."""

    def close(self) -> None:
        """Ends it, also for a thread that waits for what comes next."""
        self._feed.close()

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


class Follow(Endless[Shown]):
    """Yields the existing entries, then `Ready`, and then a `StateChange` for every change.

    After `Reset`, discard the earlier items: all entries are delivered again.
    """

    def _made(self, facts: Any) -> Shown:
        return shown_of(facts)

    def __enter__(self) -> Follow:
        return self


class Changes(Endless[C]):
    """Yields changes until it is closed, and waits out outages.

    Within a `with` block, it has started: every later write is delivered.
    """

    @property
    def revision(self) -> Optional[str]:
        """The position after the changes returned so far, for `after=`. `None` before the watch has started.

        While the watch waits, it also advances past the changes of other keys.
        """
        revision = self._feed.revision
        return None if revision is None else str(revision)

    @property
    def lag(self) -> float:
        """The age in seconds of the oldest pending change, when the watch received its last batch."""
        return self._feed.lag

    def next_batch(self, limit: int = 100, *, timeout: Optional[Time] = None) -> list[C]:
        """Waits for a change, and returns it with those that have already arrived, up to `limit`.

        Returns an empty list after `timeout`, and once the watch is closed.
        """
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        deadline = None if timeout is None else time.monotonic() + millis(timeout, "a timeout") / 1000
        while (facts := self._feed.take()) is None:
            if not self._more(deadline):
                return []

        changes = [self._made(facts)]
        while len(changes) < limit and self._feed.has_change:
            changes.append(self._made(self._feed.take()))
        return changes

    def _more(self, deadline: Optional[float] = None) -> bool:
        has_warned = False
        while deadline is None or time.monotonic() < deadline:
            left_ms = None if deadline is None else max(0, round((deadline - time.monotonic()) * 1000))
            try:
                return self._feed.more(left_ms).wait()
            except Unavailable as error:
                if not has_warned:
                    log.warning("a watch waits for its zone: %s", error)
                has_warned = True
                time.sleep(PAUSE_S)
        return False

    def __enter__(self: W) -> W:
        while self.revision is None and self._more():
            pass
        return self


class Watch(Changes[Change]):
    """Yields each write once, with the value that it has written."""

    def _made(self, facts: Any) -> Change:
        return change_of(facts)


class StateWatch(Changes[StateChange]):
    """Yields the resulting state of a key after each change. A copy of them ends with the keyspace's contents."""

    def _made(self, facts: Any) -> StateChange:
        return state_change_of(facts)
