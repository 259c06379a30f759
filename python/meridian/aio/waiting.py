"""How a task of an event loop waits for the native module."""

from __future__ import annotations

import asyncio
import itertools
import os
import weakref
from typing import TypeVar

from .. import _native

T = TypeVar("T")


class _Waiters:
    """The tasks of one event loop that wait for the native module, by id."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop  # Keeps the loop's id from being reused.
        self.pid = os.getpid()
        self.wakeups = _native.Wakeups()
        self.ids = itertools.count()
        self.events: dict[int, asyncio.Event] = {}
        loop.add_reader(self.wakeups.fileno(), self._wake)

    def _wake(self) -> None:
        for task in self.wakeups.take():
            if task in self.events:
                self.events[task].set()


# Only the loop's reader keeps its waiters alive, so closing the loop closes their sockets.
_WAITERS: weakref.WeakValueDictionary[int, _Waiters] = weakref.WeakValueDictionary()


def _waiters() -> _Waiters:
    loop = asyncio.get_running_loop()
    waiters = _WAITERS.get(id(loop))
    if waiters is None or waiters.pid != os.getpid():
        waiters = _WAITERS[id(loop)] = _Waiters(loop)
    return waiters


async def answered(pending: _native.Pending[T]) -> T:
    """The answer to a call. When the task is cancelled, so is the call."""
    waiters = _waiters()
    task = next(waiters.ids)
    woken = waiters.events[task] = asyncio.Event()

    try:
        while True:
            answer = pending.step(waiters.wakeups, task)
            if answer is not None:
                return answer[0]
            await woken.wait()
            woken.clear()
    finally:
        del waiters.events[task]
        pending.cancel()
