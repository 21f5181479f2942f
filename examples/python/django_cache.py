"""A Django cache backend that stores its data in a cluster:

    CACHES = {"default": {"BACKEND": "django_cache.RingkeepCache", "LOCATION": "ringkeep://127.0.0.1:7400"}}

It uses the bucket `cache`, or the one in `"OPTIONS": {"BUCKET": "name"}`, and creates it if it is missing.
`clear` deletes everything in this bucket.

Values are pickled, as in Django's own backends: anyone who can write to the cluster can run code in its
readers. The bucket is strong, so `add`, `incr` and `touch` are atomic.
"""

import functools
import os
import pickle

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

import ringkeep
from ringkeep.errors import ConditionFailed


@functools.cache
def client(location, bucket, pid):
    """Returns one client per process. Django creates a backend for each thread."""
    db = ringkeep.connect(location)
    if bucket not in [known.name for known in db.cluster.buckets()]:
        db.cluster.create_bucket(bucket)
    return db


class RingkeepCache(BaseCache):
    def __init__(self, location, params):
        super().__init__(params)
        self._location = location
        self._name = params.get("OPTIONS", {}).get("BUCKET", "cache")

    @property
    def _bucket(self):
        return client(self._location, self._name, os.getpid()).bucket(self._name)

    def get(self, key, default=None, version=None):
        value = self._bucket.get(self.make_and_validate_key(key, version))
        return default if value is None else pickle.loads(value)

    def set(self, key, value, timeout=DEFAULT_TIMEOUT, version=None):
        self._put(key, value, timeout, version)

    def add(self, key, value, timeout=DEFAULT_TIMEOUT, version=None):
        try:
            self._put(key, value, timeout, version, if_absent=True)
        except ConditionFailed:
            return False
        return True

    def _put(self, key, value, timeout, version, **condition):
        name = self.make_and_validate_key(key, version)
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is not None and seconds <= 0:
            self._bucket.delete(name, **condition)
        else:
            self._bucket.put(name, pickle.dumps(value), ttl=seconds or 0, **condition)

    def touch(self, key, timeout=DEFAULT_TIMEOUT, version=None):
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is not None and seconds <= 0:
            return self.delete(key, version)
        name = self.make_and_validate_key(key, version)
        return self._bucket.update(name, lambda value: value, ttl=seconds or 0) is not None

    def incr(self, key, delta=1, version=None):
        def add(value):
            if value is None:
                raise ValueError(f"Key '{key}' not found")
            return pickle.dumps(pickle.loads(value) + delta)

        # Unlike the bucket's own `incr`, `update` can refuse a missing key. Both keep the expiry.
        return pickle.loads(self._bucket.update(self.make_and_validate_key(key, version), add))

    async def aincr(self, key, delta=1, version=None):
        # Django's own version reads and then writes.
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key, version=None):
        try:
            self._bucket.delete(self.make_and_validate_key(key, version), if_present=True)
        except ConditionFailed:
            return False
        return True

    def has_key(self, key, version=None):
        return self.make_and_validate_key(key, version) in self._bucket

    def clear(self):
        self._bucket.clear()
