from fastcore.limiter._limiter cimport *
