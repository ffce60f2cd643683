"""The implementation of `fastcore.resp`. Import these names from that package."""

import codecs

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_CLEAR, Py_INCREF
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memmove


cdef extern from *:
    """
    static inline PyObject *new_ref(PyObject *o) { Py_INCREF(o); return o; }

    /* Create an empty, preallocated list. PyList_Append would add reference count updates, and PyList_New(n) with
       PyList_SET_ITEM would expose NULL items through the gc module. */
    static inline PyObject *list_new(size_t capacity)
    {
        PyObject *list = PyList_New((Py_ssize_t)capacity);
        if (list)
            Py_SET_SIZE((PyVarObject *)list, 0);
        return list;
    }

    /* Steals the reference to item. */
    static inline int list_append(PyObject *list, PyObject *item)
    {
        Py_ssize_t n = PyList_GET_SIZE(list);
        if (n < ((PyListObject *)list)->allocated) {
            ((PyListObject *)list)->ob_item[n] = item;
            Py_SET_SIZE((PyVarObject *)list, n + 1);
            return 0;
        }
        int status = PyList_Append(list, item);
        Py_DECREF(item);
        return status;
    }

    /* Allocate an empty list subclass. Calling the class took a quarter of the time to parse a 3-element push. */
    static inline PyObject *push_new(PyObject *type) { return PyType_GenericAlloc((PyTypeObject *)type, 0); }

    static PyObject *take_exception(void)
    {
        PyObject *type, *value, *traceback;
        PyErr_Fetch(&type, &value, &traceback);
        PyErr_NormalizeException(&type, &value, &traceback);
        if (traceback)
            PyException_SetTraceback(value, traceback);
        Py_XDECREF(type);
        Py_XDECREF(traceback);
        return value;
    }
    """
    PyObject *new_ref(PyObject *o)
    PyObject *list_new(size_t capacity)
    int list_append(PyObject *list, PyObject *item)
    PyObject *push_new(PyObject *type)
    object take_exception()


cdef extern from "Python.h":
    bint PyByteArray_CheckExact(object o)
    bint PyUnicode_Check(object o)
    bint PyBytes_Check(object o)
    bint PyLong_Check(object o)
    bint PyLong_CheckExact(object o)
    bint PyFloat_Check(object o)
    PyObject *Py_None
    void Py_DECREF_raw "Py_DECREF"(PyObject *o)
    PyObject *PyBytes_FromStringAndSize(const char *p, Py_ssize_t n)
    object new_bytes "PyBytes_FromStringAndSize"(const char *p, Py_ssize_t n)
    int _PyBytes_Resize(PyObject **bytes, Py_ssize_t n)
    PyObject *PyUnicode_DecodeUTF8(const char *p, Py_ssize_t n, const char *errors)
    PyObject *PyUnicode_Decode(const char *p, Py_ssize_t n, const char *encoding, const char *errors)
    const char *PyUnicode_AsUTF8AndSize(object text, Py_ssize_t *n) except NULL
    PyObject *PyLong_FromLongLong(long long v)
    long long PyLong_AsLongLongAndOverflow(object v, int *overflow) except? -1
    PyObject *PyFloat_FromDouble(double v)
    double PyFloat_AS_DOUBLE(object v)
    PyObject *PyBool_FromLong(long v)
    PyObject *PyDict_New()
    int PyDict_SetItem(PyObject *d, PyObject *key, PyObject *value)
    PyObject *PySet_New(PyObject *iterable)
    int PySet_Add(PyObject *s, PyObject *key)
    object PyList_New(Py_ssize_t n)
    void PyList_SET_ITEM_raw "PyList_SET_ITEM"(object list, Py_ssize_t i, PyObject *o)
    PyObject *PyObject_CallOneArg(PyObject *callable, PyObject *arg)
    char *PyOS_double_to_string(double v, char format, int precision, int flags, int *type) except NULL
    int Py_DTSF_ADD_DOT_0


class RespError(Exception):
    """Base class of ProtocolError and ReplyError."""


class ProtocolError(RespError):
    """The peer sent invalid RESP. For a RequestReader, `commands` holds the commands parsed before the error."""

    def __init__(self, *args):
        super().__init__(*args)
        self.commands = []


class ReplyError(RespError):
    """An error reply from the server. `Reader.gets` returns it instead of raising it, and `encode` accepts it."""


class PushNotification(list):
    """An out-of-band RESP3 push message, such as a pub/sub message or a key invalidation."""


# Bytes that an empty input buffer may keep allocated. Same as hiredis's REDIS_READER_MAX_BUF.
cdef size_t MAXBUF = 16384


cdef object in_range(str name, value, minimum, maximum):
    if not minimum <= value <= maximum:
        raise ValueError(f"{name} must be from {minimum} to {maximum}, not {value!r}")
    return value


cdef int check_range(Py_ssize_t size, Py_ssize_t offset, Py_ssize_t *length) except -1:
    """Validate the offset and length arguments of feed() as hiredis does."""
    if length[0] == -1:
        length[0] = size - offset
    if offset < 0 or length[0] < 0:
        raise ValueError("the offset and length passed to feed() must not be negative")
    if offset > size - length[0]:
        raise ValueError("the sum of the offset and length passed to feed() must not exceed len(data)")
    return 0


include "input.pxi"
include "build.pxi"
include "reader.pxi"
include "request.pxi"
include "pack.pxi"
include "encode.pxi"
