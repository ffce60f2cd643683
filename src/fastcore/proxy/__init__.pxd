from fastcore.proxy._proxy cimport *
