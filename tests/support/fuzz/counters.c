/* Counts the basic blocks and Python lines that a server executes, in a file that the fuzzer maps too.
 *
 * The sanitized build links this file into every module. It does nothing unless FUZZ_COUNTERS names the file. */
#include <Python.h>
#include <fcntl.h>
#include <sys/mman.h>

#define INDEX_BITS 17 /* This must match COUNTERS in engine.py. */

static uint8_t *counters;
extern const char __ehdr_start[], __etext[];

/* Only the first hit counts. Hit counts vary with timing, and would fill the corpus with equivalent inputs. */
static void count(uint64_t location) { counters[location * 0x9E3779B97F4A7C15u >> (64 - INDEX_BITS)] = 1; }

/* The offset in the module is the same in every process, and the module's size distinguishes it from the others. */
void __sanitizer_cov_trace_pc(void)
{
    if (counters)
        count((__etext - __ehdr_start) << 32 | ((const char *)__builtin_return_address(0) - __ehdr_start));
}

static int trace_python(PyObject *self, PyFrameObject *frame, int event, PyObject *argument)
{
    if (event != PyTrace_LINE)
        return 0;
    PyCodeObject *code = PyFrame_GetCode(frame);
    static const char ours[] = "/lib/fastcore";
    if (memmem(PyUnicode_DATA(code->co_filename), PyUnicode_GET_LENGTH(code->co_filename), ours, sizeof ours - 1))
        count((uint64_t)PyObject_Hash(code->co_filename) + PyFrame_GetLineNumber(frame));
    Py_DECREF(code);
    return 0;
}

void __real___gcov_exit(void);

/* Only the coverage report needs gcov's data, which is hundreds of files that every process would write at exit. */
void __wrap___gcov_exit(void)
{
    if (getenv("FUZZ_LINE_COVERAGE"))
        __real___gcov_exit();
}

/* Python holds the GIL while it loads a module. */
__attribute__((constructor)) static void map_counters(void)
{
    const char *path = getenv("FUZZ_COUNTERS");
    if (!path)
        return;
    int fd = open(path, O_RDWR);
    counters = mmap(NULL, 1 << INDEX_BITS, PROT_WRITE, MAP_SHARED, fd, 0);
    if (counters == MAP_FAILED)
        Py_FatalError("FUZZ_COUNTERS must name a writable file");
    close(fd);
    PyEval_SetTrace(trace_python, NULL);
}
