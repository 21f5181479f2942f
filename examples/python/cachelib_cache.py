"""A cachelib cache in a strong bucket of JSON values, for Flask-Caching and Flask-Session:

    RingkeepCache(ringkeep.connect("ringkeep://127.0.0.1:7400").bucket("cache", codec="json"))
"""

from cachelib.base import BaseCache

from ringkeep.errors import ConditionFailed


class RingkeepCache(BaseCache):
    def __init__(self, bucket, default_timeout=300):
        super().__init__(default_timeout)
        self._bucket = bucket

    def get(self, key):
        return self._bucket.get(key)

    def set(self, key, value, timeout=None):
        # In both APIs, 0 means that the value never expires.
        self._bucket.put(key, value, ttl=self._normalize_timeout(timeout))
        return True

    def add(self, key, value, timeout=None):
        try:
            self._bucket.put(key, value, ttl=self._normalize_timeout(timeout), if_absent=True)
        except ConditionFailed:
            return False
        return True

    def delete(self, key):
        try:
            self._bucket.delete(key, if_present=True)
        except ConditionFailed:
            return False
        return True

    def inc(self, key, delta=1):
        # The ttl applies only if this creates the key.
        return self._bucket.incr(key, delta, ttl=self._normalize_timeout(None))

    def dec(self, key, delta=1):
        return self.inc(key, -delta)

    def has(self, key):
        return key in self._bucket

    def clear(self):
        self._bucket.clear()
        return True
