from fastcore._internal.proxy._proxy cimport *
