# Builds the C core without Python: the library, its tests and its fuzzers. Each variant has a directory in build/cext.
#
#   make -j2 check VARIANT=gcc|clang|asan|cover   build and run the programs in test/; asan also replays the fuzz corpus
#   make -j2 check VARIANT=tsan                   run the tests that use threads under ThreadSanitizer
#   make -j2 check VARIANT=unsafe                 verify that the simulations detect each omitted safety step (fc/base/unsafe.h)
#   make -j2 check VARIANT=aarch64                cross-compile, and run under qemu-user; `make test-aarch64` prepares that
#   make -j2 check-unit VARIANT=release           run the quick tests against the library that `make build` produced
#   make -j2 check DIRS='kv raft'                 only the tests in these directories of test/, and the fuzzers of that code
#   make run-test_wal VARIANT=asan                build and run one test; run-replay_wal replays one fuzz corpus
#   make -j2 fuzz FUZZ_SECONDS=60                 run the fuzzers (fuzz-wal runs one); new inputs are kept in build/fuzz
#   make cover-report                             print a gcov summary of the last `check VARIANT=cover`
SHELL := /bin/bash
VARIANT ?= gcc
FUZZ_SECONDS ?= 60
PKG_CONFIG ?= pkg-config
# The time limit of one test program, in seconds. Raise it for soak runs.
TEST_TIMEOUT ?= 600
BUILD := ../build/cext
OUT := $(BUILD)/$(VARIANT)
FUZZ_OUT := ../build/fuzz

# Debian 12's default clang is too old for C23.
CLANG ?= $(shell command -v clang-22)

CC_gcc := gcc
CC_release := gcc
CC_asan := gcc
CC_tsan := gcc
CC_cover := gcc
CC_unsafe := gcc
CC_aarch64 := $(CLANG) --target=aarch64-linux-gnu
CC_clang := $(CLANG)
CC_fuzz := $(CLANG)
FLAGS_gcc := -O2
FLAGS_release := -O1 -g1
FLAGS_aarch64 = -O2 -g1 --sysroot=$(SYSROOT)
FLAGS_clang := -O2
FLAGS_asan := -O1 -g1 -fsanitize=address,undefined -fno-sanitize-recover=all
# -Wno-tsan: ThreadSanitizer does not support fences, which only the shared ring buffer uses (shm/channels/channels.c).
FLAGS_tsan := -O1 -fsanitize=thread -Wno-tsan
FLAGS_cover := -O0 --coverage
FLAGS_unsafe := -O2 -DFC_TEST_UNSAFE
FLAGS_fuzz := -O1 -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=all

COMPILE = $(CC_$(VARIANT)) -std=gnu23 -D_GNU_SOURCE -g -fno-omit-frame-pointer -Iinclude -I. -Wall -Wextra -Wno-unused-parameter -Werror $(FLAGS_$(VARIANT))

ifeq ($(VARIANT),aarch64)
SYSROOT := $(abspath ../build/arm64)
AR := aarch64-linux-gnu-ar
PKG_CONFIG := PKG_CONFIG_PATH= PKG_CONFIG_SYSROOT_DIR=$(SYSROOT) PKG_CONFIG_LIBDIR=$(SYSROOT)/usr/lib/aarch64-linux-gnu/pkgconfig pkg-config
EMULATOR := qemu-aarch64-static -L $(SYSROOT)
endif

# setup.py finds the libraries itself, because it can leave some of them out.
ifneq ($(VARIANT),python)
# Only a test needs Brotli's decoder, with which it verifies the encoder's output.
LIBRARIES := $(shell awk '/^[a-z]/ { print $$1 }' libraries) libbrotlidec
# Only the include paths are taken, because some versions of RE2 also name a C++ standard.
LIBRARY_FLAGS := $(shell $(PKG_CONFIG) --cflags-only-I $(LIBRARIES))
LIBS := $(shell $(PKG_CONFIG) --libs $(LIBRARIES))
$(if $(LIBS),,$(error pkg-config must find $(LIBRARIES); cext/libraries lists their packages))
RPATH := -Wl,-rpath,
LIBS += $(patsubst -L%,$(RPATH)%,$(filter -L%,$(LIBS))) -lstdc++ -lpthread -lm
endif

SOURCES := $(shell find . \( -name '*.c' -o -name '*.cc' \) -not -path './test/*' -not -path './fuzz/*' -printf '%P\n' | sort)
OBJECTS := $(patsubst %,$(OUT)/%.o,$(basename $(SOURCES)))
UNSAFE_SOURCES := $(shell find test -name 'test_unsafe_*.c' | sort)
TEST_SOURCES := $(filter-out $(UNSAFE_SOURCES),$(shell find test -name 'test_*.c' | sort))
ifeq ($(VARIANT),unsafe)
TEST_SOURCES := $(UNSAFE_SOURCES)
endif
ifeq ($(VARIANT),tsan)
TEST_SOURCES := $(if $(TEST_SOURCES),$(shell grep -lE '<(pthread|threads)\.h>' $(TEST_SOURCES)))
endif
ifdef DIRS
TEST_SOURCES := $(filter $(foreach dir,$(DIRS),test/$(dir)/%),$(TEST_SOURCES))
endif
# A test program is named after its file, so the file names must be unique across the directories of test/.
TESTS := $(basename $(notdir $(TEST_SOURCES)))
# These simulate clusters, crashes or concurrent processes, and take seconds each. check-unit leaves them out.
SIMULATIONS := test_leaderless_sim test_crdt_replicas test_fanout_model test_kvserver_cluster test_raft_host% \
    test_kvserver_forwarding test_raft_sim test_sharedcache_concurrent test_store_crash test_store_kill test_store_repair
FUZZERS := $(patsubst fuzz/%.c,%,$(wildcard fuzz/fuzz_*.c))
ifdef DIRS
FUZZERS := $(patsubst fuzz/%.c,%,$(shell grep -lE $(foreach dir,$(DIRS),-e '^.include "(fc/|test/)?$(dir)/') fuzz/fuzz_*.c))
endif
REPLAYS := $(if $(filter asan,$(VARIANT)),$(FUZZERS:fuzz_%=replay_%))
# The simulations start first, so that no CPU is idle while the last of them finishes.
RUNS := $(addprefix run-,$(filter $(SIMULATIONS),$(TESTS)) $(filter-out $(SIMULATIONS),$(TESTS)) $(REPLAYS))

.PHONY: modules check check-unit $(RUNS) fuzzers fuzz $(FUZZERS:fuzz_%=fuzz-%) fuzz-binaries cover-report
.PRECIOUS: $(OUT)/%.o

ifeq ($(strip $(CC_$(VARIANT))),)
check:
	@echo "cext: $(VARIANT) is not installed, so this variant is skipped"
else
check: $(RUNS) $(if $(and $(filter asan,$(VARIANT)),$(filter kv,$(or $(DIRS),kv))),$(OUT)/kv_node)
	@echo "cext: $(words $(RUNS)) programs passed ($(VARIANT))"
endif

check-unit: $(addprefix run-,$(filter-out $(SIMULATIONS),$(TESTS)))
	@echo "cext: $(words $^) programs passed ($(VARIANT))"

# A program's output is kept in a log beside it and shown only if it fails, because parallel runs would interleave it.
$(RUNS): run-%: $(OUT)/%
	@timeout --verbose --kill-after=5 $(TEST_TIMEOUT) $(EMULATOR) $< $(if $(filter replay_%,$*),fuzz/corpus/$(*:replay_%=%)/*) >$<.log 2>&1 \
	    || { status=$$?; tail -n 100 $<.log; echo "FAILED: $* ($(VARIANT)), exit status $$status"; exit 1; }; \
	    echo "ok $* ($(VARIANT), $$SECONDS s)"

$(OUT)/%.o: %.c
	@mkdir -p $(@D)
	@$(COMPILE) $(LIBRARY_FLAGS) -MMD -MP -c $< -o $@

# It embeds these files.
$(OUT)/kv/features/scripting/sandbox.o: $(wildcard kv/features/scripting/*.lua)

# Without RTTI, the sanitizers need no C++ run-time library, so the C compiler can link every program.
$(OUT)/%.o: %.cc
	@mkdir -p $(@D)
	@$(filter-out -std=%,$(COMPILE)) $(LIBRARY_FLAGS) -std=gnu++23 -fno-rtti -MMD -MP -c $< -o $@

# setup.py runs this target with Python's compiler and flags. MODULE_SOURCES are the files that Cython generated.
ifeq ($(VARIANT),python)
modules: $(MODULE_SOURCES:%.c=$(OUT)/modules/%.o) $(OUT)/libfastcore.a
$(OBJECTS): $(OUT)/library-flags
# The sanitized build measures the coverage of the library and of the modules that parse network input themselves.
ifdef COVERAGE_FLAGS
PARSING_MODULES := $(filter %/_wsgi.c %/intake.c %/json_transform.c %/jwt.c %/verification.c,$(MODULE_SOURCES))
$(OBJECTS) $(PARSING_MODULES:%.c=$(OUT)/modules/%.o): override COMPILE += $(COVERAGE_FLAGS)
endif
$(OUT)/modules/%.o: ../%.c $(OUT)/flags
	@mkdir -p $(@D)
	@$(COMPILE) $(MODULE_FLAGS) $(foreach level,-O1 -Og,$(if $(filter $*.c,$(SOURCES$(level))),$(level))) -MMD -MP -c $< -o $@
	@echo "Compiled $* ($$(ls $(MODULE_SOURCES:%.c=$(OUT)/modules/%.o) 2>/dev/null | wc -l) of $(words $(MODULE_SOURCES)))"
endif

# The release variant uses the library that setup.py built. The archive also depends on the source directories, and is
# created from scratch, so that it never keeps the object of a deleted file.
ifneq ($(VARIANT),release)
$(OUT)/libfastcore.a: $(OBJECTS) $(sort $(dir $(SOURCES)))
	@rm -f $@
	@$(AR) rcs $@ $(OBJECTS)
endif

test_object = $(patsubst %.c,$(OUT)/%.o,$(filter %/$(1).c,$(TEST_SOURCES)))
.SECONDEXPANSION:
$(TESTS:%=$(OUT)/%): $$(call test_object,$$(@F)) $(OUT)/libfastcore.a
	@$(COMPILE) $^ $(LIBS) -o $@

# The command fuzzer in tests/kv/integration runs this server.
$(OUT)/kv_node: $(OUT)/test/kv/kv_node.o $(OUT)/libfastcore.a
	@$(COMPILE) $^ $(LIBS) -o $@

$(OUT)/replay_%: $(OUT)/fuzz/fuzz_%.o $(OUT)/fuzz/replay.o $(OUT)/libfastcore.a
	@$(COMPILE) $^ $(LIBS) -o $@

$(OUT)/fuzz_%: $(OUT)/fuzz/fuzz_%.o $(OUT)/libfastcore.a
	@$(COMPILE) -fsanitize=fuzzer $^ $(LIBS) -o $@

fuzz-binaries: $(FUZZERS:%=$(OUT)/%)

fuzzers:
	@$(MAKE) fuzz-binaries VARIANT=fuzz

fuzz: $(FUZZERS:fuzz_%=fuzz-%)
	@echo "cext: $(words $^) fuzzers found nothing in $(FUZZ_SECONDS) s each"

# libFuzzer writes new inputs to the first directory, so the seed corpus in git is not modified.
$(FUZZERS:fuzz_%=fuzz-%): fuzz-%: fuzzers
	@mkdir -p $(FUZZ_OUT)/$* fuzz/corpus/$*
	@$(BUILD)/fuzz/fuzz_$* -max_total_time=$(FUZZ_SECONDS) -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 -verbosity=0 \
	    -artifact_prefix=$(FUZZ_OUT)/$*- $(FUZZ_OUT)/$* fuzz/corpus/$* >$(FUZZ_OUT)/$*.log 2>&1 \
	    || { tail -n 100 $(FUZZ_OUT)/$*.log; echo "FAILED: fuzz_$*; the output names the file with its input"; exit 1; }
	@echo "ok fuzz_$* ($$(awk '/number_of_executed_units/ { print $$2 }' $(FUZZ_OUT)/$*.log) inputs)"

cover-report:
	@for source in $(SOURCES); do \
	    gcov -n -o $(BUILD)/cover/$$(dirname $$source) $(BUILD)/cover/$${source%.*}.o 2>/dev/null \
	        | awk -v file="cext/$$source" '/^File/ { mine = index($$0, "\047'"$$source"'\047") } /^Lines executed/ && mine { sub("Lines executed:", ""); printf "%-40s %s\n", file, $$0; mine = 0 }'; \
	done

-include $(shell find $(OUT) -name '*.d' 2>/dev/null)
