"""What comes piece by piece: scans, watches, and one after the other."""

from __future__ import annotations

import logging
import time
from types import TracebackType
from typing import Any, Generic, Iterator, Optional, Type, TypeVar

from . import _native
from .errors import Unavailable
from .results import Change, Entry, Shown, change_of, entry_of, shown_of

T = TypeVar("T")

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
        return self._feed.more().wait()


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
    """All entries, then `Ready`, then changes as they come, without end.

    `Reset` says that changes were missed, because the zone keeps only so many: forget what was shown, it comes anew.
    """

    def _made(self, facts: Any) -> Shown:
        return shown_of(facts)

    def __enter__(self) -> Follow:
        return self


class Watch(Endless[Change]):
    """Changes as they come, without end. While the zone does not answer it waits.

    In a `with` block it has begun: what is written from then on is shown.
    """

    _revision: Optional[str] = None

    @property
    def revision(self) -> Optional[str]:
        """Where to go on after the last change that was returned: `watch(after=…)`.

        `None` before the watch has begun.
        """
        return self._revision or self._feed.revision

    @property
    def lag(self) -> float:
        """The age in seconds of the oldest pending change, when the watch received its last batch."""
        return self._feed.lag

    def next_batch(self, limit: int = 100) -> list[Change]:
        """Waits for a change, and returns it with those that have already arrived, up to `limit`.

        Returns an empty list once the watch is closed.
        """
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        try:
            changes = [next(self)]
        except StopIteration:
            return []

        while len(changes) < limit and self._feed.has_change:
            changes.append(self._made(self._feed.take()))
        return changes

    def _made(self, facts: Any) -> Change:
        change = change_of(facts)
        self._revision = change.revision
        return change

    def _more(self) -> bool:
        waits = False
        while True:
            try:
                return super()._more()
            except Unavailable as error:
                if not waits:
                    log.warning("a watch waits for its zone: %s", error)
                waits = True
                time.sleep(PAUSE_S)

    def __enter__(self) -> Watch:
        while self._feed.revision is None and self._more():
            pass
        return self
