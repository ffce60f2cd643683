# cython: binding=False, embedsignature=True, embedsignature.format=clinic
# With binding=False, Cython compiles methods as plain C methods, which are cheaper to call than its own function
# objects. This saves a third of the time of a get() that is served from memory.

"""The implementation of `fastcore.lsm`. Import these names from that package."""

import errno
import itertools
import os
import shutil
import weakref
from collections import namedtuple
from types import GenericAlias

from greenlet import getcurrent

from fastcore._internal import directories, durable
from fastcore.wal import LogError

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.exc cimport PyErr_CheckSignals
from cpython.list cimport PyList_GET_SIZE
from libc.errno cimport EAGAIN, ETIMEDOUT
from libc.math cimport ceil
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memset
from posix.unistd cimport close as close_fd, read as read_fd

cimport cython

from fastcore._internal.cbase cimport fc_grow_add, fc_grow_init, fc_grow_reset, fc_monotonic_ns, fc_wall_ns, slice_of
from fastcore.disk cimport SimDisk
from fastcore.lsm.memtable cimport (
    FC_EWOULDREAD, FC_FOUND, FC_KEY_DELETE, FC_KEY_RANGE_DELETE, FC_KEY_VALUE, FC_VIEW_ESKIPPED, bounds_of, bytes_of,
    fc_view_first, fc_view_last, fc_view_next, fc_view_prev, fc_view_seek, fc_view_seek_back, prefix_end,
)
from fastcore.wal cimport (current_hub, fc_wal_end, fc_wal_hold, fc_wal_release, fc_wal_wait_for, fc_wal_write,
                           generation, report_of, run_blocking, warn_if_torn_tail)

include "errors.pxi"
include "wait.pxi"
include "read.pxi"
include "iterator.pxi"
include "batch.pxi"
include "write.pxi"
include "stats.pxi"
include "store.pxi"
include "operations.pxi"
