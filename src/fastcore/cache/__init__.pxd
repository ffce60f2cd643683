from fastcore.cache._cache cimport *
