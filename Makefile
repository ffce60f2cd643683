# `make help` describes every target. After the first build, no target needs pip or the network again.
PYTHON ?= python3
VENV := .venv
PY := $(VENV)/bin/python
# This comes first, because other systems may lack bash and nproc. tools/system-packages deals with a missing Python.
UNSUPPORTED := $(shell python=$$(command -v $(or $(wildcard $(PY)),$(PYTHON))) && "$$python" tools/check-platform 2>&1)
$(if $(UNSUPPORTED),$(error $(UNSUPPORTED:.=)))
SHELL := /bin/bash
JOBS := $(shell nproc)
# The tests spend much of their time waiting for servers and timers, so two workers per CPU keep the machine busy.
TEST_WORKERS ?= $(shell echo $$(($(JOBS) < 8 ? 2 * $(JOBS) : 16)))
# Unit tests do not wait, so more workers than CPUs would only repeat the collection.
UNIT_TEST_WORKERS = $(shell echo $$((($(TEST_WORKERS) + 1) / 2)))
FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?= gateway wsgi realtime broker kv sharded
# Build only these modules and the ones they import: make build MODULES=cache,limiter
MODULES ?=
# Test only one directory of tests/ and the C code under it: make test SERVICE=kv
SERVICE ?=
# The exact versions of all Python packages. `make CONSTRAINTS=` takes the newest that pyproject.toml allows instead.
CONSTRAINTS ?= constraints.txt
PIP_INSTALL = tools/quietly pip $(PY) -m pip install --disable-pip-version-check --no-compile
COMPILE = $(PY) setup.py -q build_ext --inplace --build-temp build/cext/release

C_FILES := $(shell find cext \( -name '*.[ch]' -o -name '*.cc' -o -name '*.lua' \) -not -path 'cext/test/*' -not -path 'cext/fuzz/*')
CYTHON_FILES := $(shell find src -name '*.pyx' -o -name '*.px[di]')
STUBBED := $(shell find src/fastcore src/apps -name '*.pyi' | sed 's|^src/apps/||; s|^src/||; s|\.pyi$$||; s|/|.|g')

# The sanitized build has its own directory. Leak detection is off because CPython frees little at exit. CPython uses
# malloc here, because ASan cannot see individual objects inside its own allocator.
ASAN := LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libstdc++.so)" PYTHONMALLOC=malloc \
	ASAN_OPTIONS=detect_leaks=0 PYTHONPATH=build/asan/lib

# The tests start hundreds of Python processes. Without bytecode files, each of them would compile our modules again.
unexport PYTHONDONTWRITEBYTECODE

PYTEST_PARALLEL = $(PY) -m pytest --dist loadfile --no-loadscope-reorder -n $(TEST_WORKERS)
SERVICES := gateway tasks realtime kv toolkit common cli deploy
$(if $(filter-out $(SERVICES),$(SERVICE))$(word 2,$(SERVICE)),$(error SERVICE must be one of: $(SERVICES)))
TEST_ROOTS = tests/$(or $(SERVICE),*)
CHAOS_TESTS = $(wildcard $(TEST_ROOTS)/chaos)
# SERVICE=deploy selects the first of them, and SERVICE=kv the second.
ENDURANCE_TESTS = $(or $(wildcard $(TEST_ROOTS)/containers/test_faults.py $(TEST_ROOTS)/chaos),tests/$(SERVICE)) \
	-k 'high-availability or sharded_endurance'
PEER_TESTS = $(wildcard $(TEST_ROOTS)/peers)
# The programs with which each SERVICE is compared.
PEERS_realtime := build/centrifugo-6.9.1/centrifugo
PEERS_kv := $(addprefix build/kv-peers/,porcupine traffic operations classes/Traffic.class)
PEERS = $(foreach service,$(or $(SERVICE),$(SERVICES)),$(PEERS_$(service)))
# The directories of cext that belong to each SERVICE.
C_DIRS_gateway := proxy http h2
C_DIRS_realtime := fanout
C_DIRS_kv := kv raft
C_DIRS_toolkit := base ds net proto shm storage
# The tests that exercise our code in the pytest process itself, where sanitizers and coverage can observe it.
IN_PROCESS_TESTS = tests/*/unit tests/tasks/integration/client \
	tests/kv/integration/cluster/test_gossip.py tests/kv/integration/operations/test_cluster_cli.py
CLANG_FORMAT = find cext perf -name '*.[ch]' -o -name '*.cc' | xargs -P$(JOBS) -n100 $(VENV)/bin/clang-format
# The cluster tests mostly wait for timers, so an additional job keeps the CPUs busy.
CEXT = $(MAKE) --no-print-directory -C cext -j$$(($(JOBS) + 1)) --keep-going --output-sync \
	$(if $(SERVICE),DIRS='$(or $(C_DIRS_$(SERVICE)),none)')

# The steps of a tier each use all CPUs, so they must not overlap. Only `build` overlaps two steps, in a sub-make.
ifndef OVERLAP
.NOTPARALLEL:
endif
.PHONY: help build toolkit dev run test-fast test test-full test-containers test-peers test-refusals test-jitter chaos test-endurance test-upgrade test-aarch64 dist lint format docs check-c asan-build asan test-asan tsan refs fuzz fuzz-servers fuzz-cover bench flame annotate cover clean
.DEFAULT_GOAL := help

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /\1\t/' | awk -F'\t' '{ printf "  make %-13s %s\n", $$1, $$2 }'
	@echo "The test targets and chaos take SERVICE=NAME, one of: $(SERVICES)"

# pip installs the run-time packages while the extensions compile.
build: $(VENV)/.installed-build ## create .venv with the run-time packages and compile the extensions in place
	@$(MAKE) --silent -j2 OVERLAP=1 build/extensions.stamp $(VENV)/.installed-demo

toolkit: $(VENV)/bin/fastcore ## like build, but only the toolkit modules that need no system library
	@FASTCORE_BUILD=toolkit FASTCORE_MODULES=$(MODULES) $(COMPILE)

dev: build $(VENV)/.installed-test ## build, then install the linters and the packages that the tests need

# The services also start without the demos' npm packages, so a failed download is not an error.
run: build ## build, then start all services with the demos; Ctrl-C stops them
	@$(PY) -m fastcore_services.demo.download || true
	@exec $(VENV)/bin/fastcore up

dist: $(VENV)/.installed-dist ## build the sdists and self-contained wheels in dist/ (PYTHONS="python3.15 ..." selects the versions)
	@PYTHON=$(PY) tools/system-packages build
	@PYTHONS='$(PYTHONS)' tools/dist $(PY) dist

test-fast: lint ## lint, C unit tests, Python unit and property tests (about 3 minutes on two cores)
	FASTCORE_SHORT=1 $(CEXT) check-unit VARIANT=release
	FASTCORE_SHORT=1 $(PYTEST_PARALLEL) -n $(UNIT_TEST_WORKERS) -m 'not full' $(TEST_ROOTS)/unit

test: lint ## lint, all C tests and the fuzz corpus under sanitizers, Python unit and integration tests (15 minutes)
	@tools/system-packages test
	FASTCORE_SHORT=1 $(CEXT) check VARIANT=asan
	FASTCORE_SHORT=1 $(PYTEST_PARALLEL) -m 'not full' tests/$(SERVICE)

# The randomized C tests run at their full size once, with gcc in check-c. `make asan` repeats that under sanitizers.
# Chaos tests depend on real timers, such as election timeouts, so they run one at a time, and with nothing beside them.
test-full: lint $(VENV)/.installed-test-full check-c $(if $(SERVICE),,docs) ## every test at its full size: adds check-c, docs, chaos, leaks, Celery, RQ and packaging
	@tools/system-packages test
	FASTCORE_SHORT=1 $(CEXT) check-unit VARIANT=release
	FASTCORE_SHORT=1 $(CEXT) check VARIANT=asan
	status=0; \
	$(PYTEST_PARALLEL) --ignore-glob '*/chaos/*' --ignore tests/packaging tests/$(SERVICE) || status=1; \
	$(if $(CHAOS_TESTS),$(PY) -m pytest $(CHAOS_TESTS) || status=1;) \
	$(if $(SERVICE),,$(PY) -m pytest tests/packaging || status=1;) \
	exit $$status

chaos: dev ## run the fault tests, and print the operations that were acknowledged, lost and duplicated
	@tools/system-packages test
	$(if $(CHAOS_TESTS),$(PY) -m pytest --verbosity=1 $(CHAOS_TESTS),@echo 'tests/$(SERVICE) has no fault tests')

test-containers: dev ## build the images, and run the Compose projects under faults (needs Docker or Podman, with Compose)
	@tools/system-packages test
	$(PY) -m pytest --verbosity=1 $(or $(TESTS),tests/deploy/containers)

test-peers: dev $(PEERS) ## send the same input to our services and to their peers, and compare the results (needs Go, a JDK and Maven)
	@tools/system-packages test
	$(if $(PEER_TESTS),$(PY) -m pytest --verbosity=1 $(PEER_TESTS),@echo 'tests/$(SERVICE) has no comparisons with a peer')

build/centrifugo-%/centrifugo:
	@command -v go >/dev/null || { echo 'Building Centrifugo requires Go on PATH; see https://go.dev/doc/install' >&2; exit 1; }
	GOBIN=$(CURDIR)/$(@D) go install github.com/centrifugal/centrifugo/v6@v$*

build/kv-peers/%: tests/kv/peers/go/%/main.go tests/kv/peers/go/go.mod
	@command -v go >/dev/null || { echo 'Building $@ requires Go on PATH; see https://go.dev/doc/install' >&2; exit 1; }
	go build -C $(<D) -o $(CURDIR)/$@

build/kv-peers/classes/Traffic.class: $(wildcard tests/kv/peers/java/*.java) build/kv-peers/jars
	javac --release 25 -cp 'build/kv-peers/jars/*' -d $(@D) $(filter %.java,$^)

build/kv-peers/jars: tests/kv/peers/java/pom.xml
	@command -v mvn >/dev/null || { echo 'The Java clients require Maven and a JDK 25 or newer on PATH; see https://maven.apache.org/install' >&2; exit 1; }
	rm -rf $@ $@.partial
	mvn --batch-mode --quiet --file $< dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$@.partial
	mv $@.partial $@

test-refusals: dev ## disable one access check at a time in a copy of the code, and fail if no test notices (CHECKS=kv: selects some)
	@tools/system-packages test
	$(PY) -m tests.refusals --jobs $(TEST_WORKERS) $(CHECKS)

test-endurance: dev ## check for leaks during 90 minutes of faults: the high-availability deployment, then a sharded store
	@tools/system-packages test
	FASTCORE_SOAK_SECONDS=$(or $(FASTCORE_SOAK_SECONDS),5400) $(PY) -m pytest -s $(ENDURANCE_TESTS)

test-upgrade: dev ## upgrade both under load, from the revision FROM (default: the latest tag)
	@tools/system-packages test
	rm -rf build/earlier && mkdir -p build/earlier
	set -o pipefail; git archive $(or $(FROM),$$(git describe --tags --abbrev=0)) | tar -x -C build/earlier
ifneq ($(SERVICE),deploy)  # The deployment builds that revision's image instead.
	@PYTHON=$(CURDIR)/$(PY) build/earlier/tools/system-packages build
	cd build/earlier && $(CURDIR)/$(PY) setup.py -q build --build-lib lib
endif
	FASTCORE_EARLIER_SOURCE=$(CURDIR)/build/earlier FASTCORE_EARLIER_BUILD=$(CURDIR)/build/earlier/lib \
	    $(PY) -m pytest -s $(ENDURANCE_TESTS)

# The fuzz test and the load generator's parser test start sanitized programs, which do not allow another preloaded
# library. The corpus replay would take a paused server for an idle one.
test-jitter: dev ## run the integration tests (or TESTS=path) with random pauses, to expose races
	$(CC) -O2 -shared -fPIC -o build/jitter.so tests/support/jitter.c
	LD_PRELOAD=$(CURDIR)/build/jitter.so $(PYTEST_PARALLEL) -m 'not full' --ignore-glob '*/test_command_fuzz.py' \
	    --deselect tests/benchmarks/integration/test_loadgen.py::test_reply_parser_passes_its_c_tests \
	    --ignore-glob '*/test_fuzz_corpus.py' $(or $(TESTS),$(TEST_ROOTS)/integration)

test-aarch64: build/arm64 ## cross-compile the C tests for aarch64, and run them under qemu-user (needs Debian)
	@tools/system-packages aarch64
	FASTCORE_SHORT=1 $(CEXT) check VARIANT=aarch64

build/arm64: cext/libraries
	@tools/arm64-libraries $@

lint: dev ## verify formatting, import layers, types (mypy --strict) and the .pyi stubs
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .
	$(CLANG_FORMAT) --dry-run --Werror
	$(PY) tools/check-statements
	$(VENV)/bin/lint-imports --no-cache
	$(PY) tools/check-includes
	$(PY) tools/stub-docstrings --check
	$(VENV)/bin/mypy
	$(if $(STUBBED),MYPYPATH=src:src/apps:src/client $(PY) -m mypy.stubtest --mypy-config-file pyproject.toml --allowlist tools/stubtest-allow --ignore-unused-allowlist $(STUBBED))

format: dev ## format Python and C, and update the stubs' docstrings and the generated references
	$(PY) tools/stub-docstrings
	$(VENV)/bin/ruff format .
	$(CLANG_FORMAT) -i
	for page in docs/*/configuration.md; do $(PY) -m tools.settings_reference $$page || exit; done
	$(PY) -m tools.command_reference docs/kv/compatibility.md

docs: dev $(VENV)/.installed-docs ## build the documentation site in build/site
	PATH=$(VENV)/bin:$$PATH mkdocs build --strict

# The full-size run has new seeds each time. A program that fails prints the value of FASTCORE_SEED that repeats it.
check-c: ## run all C tests with gcc and clang (-Werror), and verify that the simulations detect unsafe changes
	@tools/system-packages build check
	FASTCORE_SEED=$${FASTCORE_SEED:-$$RANDOM$$RANDOM} $(CEXT) check VARIANT=gcc
	FASTCORE_SHORT=1 $(CEXT) check VARIANT=clang
	$(CEXT) check VARIANT=unsafe

asan-build: dev build/asan/counters.o ## compile the modules for the sanitized tests, the server fuzzers and their coverage report
	FASTCORE_SANITIZE=address,undefined COVERAGE_FLAGS="--coverage -fsanitize-coverage=trace-pc" \
	LDFLAGS="--coverage -Wl,--wrap=__gcov_exit build/asan/counters.o" \
	$(PY) setup.py -q build -b build/asan --build-lib build/asan/lib
	cp tests/support/sanitizers/startup.pth "$$($(PY) -c 'import site; print(site.getsitepackages()[0])')/sanitizers.pth"

# setup.py does not know that the modules depend on this object, so they are removed to have them linked again.
build/asan/counters.o: tests/support/fuzz/counters.c
	rm -rf build/asan/lib && mkdir -p $(@D)
	gcc -O2 -fPIC -fvisibility=hidden -I"$$($(PY) -c 'import sysconfig; print(sysconfig.get_path("include"))')" -c $< -o $@

# A sanitizer writes its report to descriptor 2 and aborts the worker, so pytest must not capture that descriptor.
asan: asan-build ## C tests and Python unit tests under the address and undefined-behaviour sanitizers
	$(CEXT) check VARIANT=asan
	$(ASAN) $(PYTEST_PARALLEL) -n $(UNIT_TEST_WORKERS) --capture=sys --max-worker-restart=0 $(IN_PROCESS_TESTS)

test-asan: asan-build $(VENV)/.installed-test-full ## integration tests with every server under the sanitizers (TESTS=path selects some)
	@tools/system-packages test
	FASTCORE_SHORT=1 $(PYTEST_PARALLEL) -n $(UNIT_TEST_WORKERS) -p tests.support.sanitizers.plugin --timeout 600 \
	    $(or $(TESTS),$(TEST_ROOTS)/integration)

tsan: ## threaded C tests under the thread sanitizer
	@tools/system-packages build
	$(CEXT) check VARIANT=tsan

refs: dev ## check for reference leaks under python3-dbg (LEAKS="http shm" selects modules)
	@tools/system-packages refs
	tools/refs $(LEAKS)

fuzz: ## build every fuzzer in cext/fuzz and run each for FUZZ_SECONDS (60); new inputs are saved in build/fuzz
	@tools/system-packages fuzz
	$(CEXT) -j$(JOBS) fuzz FUZZ_SECONDS=$(FUZZ_SECONDS)

fuzz-servers: asan-build build/asan/libfuzzer.so ## fuzz each server in FUZZ_TARGETS from its sockets, for FUZZ_SECONDS of CPU time
	for target in $(FUZZ_TARGETS); do $(PY) -m tests.support.fuzz $$target --seconds $(FUZZ_SECONDS) || exit; done

fuzz-cover: asan-build ## the lines of cext that each server fuzzer reaches, by directory and file
	$(PY) -m tests.support.fuzz $(FUZZ_TARGETS) --cover

build/asan/libfuzzer.so:
	@tools/system-packages fuzz
	gcc -shared -o $@ -u LLVMFuzzerRunDriver "$$(find "$$(clang-22 -print-runtime-dir)" -name libclang_rt.fuzzer_no_main.a \
	    -o -name "libclang_rt.fuzzer_no_main-$$(uname -m).a")" -l:libstdc++.so.6 -lm

bench: dev $(VENV)/.installed-bench ## run the benchmarks and write build/benchmarks/index.html (BENCH="cache kv" selects some)
	@tools/system-packages bench
	@tools/benchmark-peers
	@! command -v go >/dev/null || $(MAKE) --silent build/river $(PEERS_realtime)
	$(PY) -m perf.run $(BENCH)

build/river: $(wildcard perf/load/tasks/river/*)
	@command -v go >/dev/null || { echo 'Building $@ requires Go on PATH; see https://go.dev/doc/install' >&2; exit 1; }
	go build -C $(<D) -o $(CURDIR)/$@

flame: dev ## draw a flame graph of a service under load (SERVICE=gateway, tasks, realtime or kv)
	$(PY) -m perf.flame $(or $(SERVICE),gateway)

annotate: build ## Cython's annotated HTML beside each .pyx: yellow lines enter Python
	FASTCORE_ANNOTATE=1 FASTCORE_MODULES=$(MODULES) $(COMPILE)
	@find src/fastcore -name '*.html'

cover: dev ## line coverage: coverage.py for Python, gcov over the C tests for cext
	$(PY) -m coverage run -m pytest $(IN_PROCESS_TESTS)
	$(PY) -m coverage report --skip-covered
	$(CEXT) check VARIANT=cover
	$(MAKE) -C cext cover-report

clean: ## remove the build output, but keep .venv
	rm -rf build dist *.egg-info
	find src \( -name '*.so' -o -name '*.html' -path '*/fastcore/*' \) -delete
	for pyx in $$(find src -name '*.pyx'); do rm -f $${pyx%.pyx}.c; done

# install-requirements GROUP...: installs these groups of pyproject.toml (see tools/requirements) and lists them in $@.
define install-requirements
@echo "Installing Python packages: $(1) (log: build/logs/pip.log)"
@$(PY) tools/requirements $(1) >$@.txt
@$(PIP_INSTALL) $(if $(CONSTRAINTS),-c $(CONSTRAINTS)) -r $@.txt
@mv $@.txt $@
@touch $@
endef

$(VENV)/.installed-build: pyproject.toml $(CONSTRAINTS)
	@PYTHON=$(PYTHON) tools/system-packages $(if $(MODULES)$(filter toolkit,$(MAKECMDGOALS)),compiler,build)
	@test -x $(PY) || $(PYTHON) tools/check-platform
	@test -x $(PY) || $(PYTHON) -m venv $(VENV)
	$(call install-requirements,build)

$(VENV)/.installed-core: $(VENV)/.installed-build
	$(call install-requirements,core)

# An editable install builds in a directory of its own, so it would compile everything again without FASTCORE_MODULES.
$(VENV)/bin/fastcore: $(VENV)/.installed-core
	@FASTCORE_MODULES=none $(PIP_INSTALL) --no-build-isolation --no-deps -e .
	@touch $@

$(VENV)/.installed-demo: $(VENV)/bin/fastcore
	$(call install-requirements,demo)

# Bytecode is written here, once and in parallel, instead of by the first few of the processes that the tests start.
$(VENV)/.installed-test: $(VENV)/.installed-core
	@PYTHON=$(PY) tools/system-packages dev
	$(call install-requirements,all test)
	@$(PY) -m compileall -qq -j$(JOBS) $(VENV)/lib || true

$(VENV)/.installed-dist: $(VENV)/.installed-build
	$(call install-requirements,dist)

$(VENV)/.installed-test-full: $(VENV)/.installed-test $(VENV)/.installed-dist
	$(call install-requirements,test-full)

$(VENV)/.installed-docs: $(VENV)/.installed-test
	$(call install-requirements,docs)

$(VENV)/.installed-bench: $(VENV)/.installed-test
	$(call install-requirements,bench)

# A build of some modules leaves no stamp, so that the next complete build still compiles the others.
build/extensions.stamp: $(VENV)/.installed-build setup.py cext/Makefile cext/libraries $(C_FILES) $(CYTHON_FILES)
	@$(if $(MODULES),,PYTHON=$(PY) tools/system-packages build)
	@FASTCORE_BUILD=full FASTCORE_MODULES=$(MODULES) $(COMPILE)
	@$(if $(MODULES),,touch $@)
