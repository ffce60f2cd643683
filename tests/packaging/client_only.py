"""A pytest plugin for an environment without fastcore-services. It skips the tests that use the simulated broker."""

import sys
import types

import pytest


class Broker:
    def __init__(self, *args: object, **kwargs: object):
        pytest.skip("the simulated broker is part of fastcore-services")


module = types.ModuleType("fastcore_services.tasks.testing")
sys.modules["fastcore_services.tasks.testing"] = module
vars(module)["Broker"] = Broker
