from fastcore.resp._resp cimport *
