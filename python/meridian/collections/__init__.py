"""Sets, sorted sets and lists.

The functions in `sets`, `sorted_sets` and `lists` create operations, and `Keyspace.run` runs one on a key:

    kv.run("jobs", lists.push_back("resize 7"))
    jobs = kv.run("jobs", lists.pop_front(wait=5))

An absent key is an empty collection. A key of another type raises `Refused` with the reason `WRONG_TYPE`.
"""

from . import lists, sets, sorted_sets
from .operation import Operation

__all__ = ["Operation", "lists", "sets", "sorted_sets"]
