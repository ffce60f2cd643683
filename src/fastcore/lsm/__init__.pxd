from fastcore.lsm._lsm cimport *
