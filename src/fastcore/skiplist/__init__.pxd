from fastcore.skiplist._skiplist cimport *
