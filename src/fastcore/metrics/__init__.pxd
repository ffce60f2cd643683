from fastcore.metrics._metrics cimport *
