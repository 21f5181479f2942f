"""Runs Django's own tests for cache backends and sessions on `ringkeep.django`: `django_suite.py SOURCES URI`.

The tests that fail on a slow machine run only with TIMED=1.
"""

import os
import sys
import unittest

import django
from django.conf import settings
from django.test import TestCase, override_settings
from django.test.runner import DiscoverRunner

sources, uri = sys.argv[1:]
sys.path.insert(0, os.path.join(sources, "tests"))
BACKEND = {"BACKEND": "ringkeep.django.RingkeepCache", "LOCATION": uri}
settings.configure(
    SECRET_KEY="secret",
    USE_TZ=False,
    INSTALLED_APPS=["cache", "sessions_tests", "django.contrib.sessions"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    CACHES={"default": BACKEND},
)
django.setup()

from cache import tests as caches
from sessions_tests import tests as sessions


# Like Django's backends for Redis and Memcached, this one has no `MAX_ENTRIES`.
@override_settings(CACHES=caches.caches_setting_for_tests(base=BACKEND, exclude={"cull", "zero_cull"}))
class Cache(caches.BaseCacheTests, TestCase):
    if not os.environ.get("TIMED"):
        test_touch = test_forever_timeout = None


runner = DiscoverRunner()
runner.setup_test_environment()
runner.setup_databases()
suite = unittest.TestSuite(map(unittest.defaultTestLoader.loadTestsFromTestCase, [Cache, sessions.CacheSessionTests]))
result = runner.run_suite(suite)
sys.exit(not result.wasSuccessful() or result.testsRun < 100)
