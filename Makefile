# One target for each thing a person does here. `make` alone lists them.

# rocksdict has no build for a later Python than that of .python-version.
# Once kvtwist is installed in .venv, wheels are for that Python.
PYTHON ?= $(or $(if $(wildcard $(INSTALLED)),$(realpath $(BIN)/python)),python$(shell cat .python-version))

VENV := .venv
BIN := $(VENV)/bin
# Each is touched after a complete install, so that an interrupted one is done again.
INSTALLED := $(VENV)/installed
FOR_TESTS := $(VENV)/installed-test
FOR_ALL := $(VENV)/installed-dev
# Not bin/pip: after Ctrl-C in the first install it can be missing, and `venv` does not restore it.
PIP_INSTALL := $(BIN)/python -m pip install --disable-pip-version-check --prefer-binary

# Without bytecode, each of the tests' processes would take twice as long to start.
unexport PYTHONDONTWRITEBYTECODE

# The order of sets must not depend on chance either.
SEEDED := env PYTHONHASHSEED=$(or $(TEST_SEED),0)
# T is a part of the tests, as paths or dotted names. All its tests run, also the slow ones.
RUN_TESTS := $(SEEDED) $(BIN)/python -m tests.run
GROUPS := start,quick,slow,isolated,interop,processes
# How many of the slowest tests to print.
SLOWEST ?= 0
# SHORT=1 keeps only the tests of CI's short tier.
TIER := $(if $(SHORT),--short)

BENCHMARKS := $(wildcard benchmarks/*.py)

# An installation of its own: in .venv the sources are what runs, and none of them is compiled.
COMPILED := .venv-compiled
BUILDER := build/venv

# What docs/start/install.md says does not run on Windows: data directories, jobs of `kvcli lock`, the process pool, and Lua.
# Nor do gets on the caller's thread.
UNIX_ONLY := blocking/direct_(gets|socket)|storage/(live_files|lock|new_file|offline/migrate|offline/restore|rocks)|cli/data/process_tree|workers/(job_guard|pid_1|pool/.*)|proxies/redis/lua/(process|worker)

.PHONY: help run test test-all test-processes test-isolated test-interop test-newest-python test-django test-vm vm-parts test-slow slow-list check references docs bench wheel portable-wheel test-wheel compiled test-compiled fuzz campaign mutant-seeds chaos lessons clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-14s %s\n", $$1, $$2 }' Makefile

run: $(INSTALLED) ## start three nodes on loopback, ports 8001 to 8003, and HTTP on 8500; Ctrl-C ends them
	@$(BIN)/python -c 'import sys; sys.exit(sys.version_info >= (3, 15) and "Nodes with a disk need Python 3.14. Run: make clean; make run. Or, without a disk: $(BIN)/kvcli local --memory" or 0)'
	@if $(BIN)/python -c 'import socket; socket.create_server(("127.0.0.1", 8500))' 2>/dev/null; \
	then http=--http; else http=; echo "Port 8500 is taken, so there is no HTTP proxy."; fi; \
	echo $(BIN)/kvcli local 3 $$http; exec $(BIN)/kvcli local 3 $$http

ifeq ($(origin T)$(if $(T),,empty),command line)
test test-all: $(FOR_ALL)
	@$(RUN_TESTS) $(GROUPS) $(T) --slowest $(SLOWEST)
else
test: $(FOR_TESTS) ## run the quick tests; T=tests/node or T=tests.node.test_restore runs a part
	@$(RUN_TESTS) start,quick --slowest $(SLOWEST)

test-all: $(FOR_ALL) ## run `make test`, then the rest
	@$(MAKE) --no-print-directory test
	@$(MAKE) --no-print-directory --keep-going -j2 test-processes test-isolated test-interop test-slow
endif

test-processes: $(FOR_ALL) ## run the tests with real processes and deadlines
	@$(RUN_TESTS) processes $(TIER) --slowest $(SLOWEST)

test-isolated: $(FOR_ALL) ## run the tests with real processes that can run beside others
	@$(RUN_TESTS) isolated $(TIER) --slowest $(SLOWEST)

test-interop: $(FOR_ALL) ## test the HTTP proxy with Consul's clients and Patroni, and compare it with Consul; test the client in application servers, Wagtail and pretalx
	@$(RUN_TESTS) interop --slowest $(SLOWEST)

NEWEST_PYTHON ?= python3.15
test-newest-python: $(FOR_TESTS) ## install and use kvtwist on a Python without rocksdict; NEWEST_PYTHON
	@NEWEST_PYTHON=$$($(NEWEST_PYTHON) -c 'import sys; print(sys.executable)') \
		$(BIN)/python -m unittest tests.packaging.newest_python.NewestPythonTests

DJANGO := $(VENV)/django
BACKPORT := $(VENV)/django-backport
NO_TASKS := $(VENV)/django-without-tasks
CONTRACT := -m pytest -q -p no:django -p kvtwist.testing.pytest_plugin -o kvtwist_autouse=true \
	tests/django_tasks/contract.py tests/django_tasks/outbox.py
test-django: $(DJANGO)/installed $(BACKPORT)/installed $(NO_TASKS)/installed ## test the task backend on Django 6, and on 5.2 with the backport
	@$(SEEDED) OTHER_DJANGO=$(CURDIR)/$(BACKPORT)/bin/python $(DJANGO)/bin/python $(CONTRACT)
	@$(SEEDED) OTHER_DJANGO=$(CURDIR)/$(DJANGO)/bin/python $(BACKPORT)/bin/python $(CONTRACT)
	@$(SEEDED) $(DJANGO)/bin/python -m unittest -q tests.processes.test_django_runner \
		tests.processes.test_django_unredirected.UnredirectedTests.test_each_backend_and_own_clients \
		tests.processes.test_django_unredirected.UnredirectedTests.test_in_parallel
	@$(SEEDED) $(NO_TASKS)/bin/python -m unittest -q tests.processes.test_django_app

$(DJANGO)/installed: setup.py pyproject.toml
	@$(DJANGO)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(DJANGO)
	@$(DJANGO)/bin/python -m pip install --disable-pip-version-check --prefer-binary --quiet \
		--no-compile --editable . 'django==6.*' freezegun pytest-django opentelemetry-sdk 'psycopg[binary]'
	@touch $@

$(BACKPORT)/installed: setup.py pyproject.toml
	@$(BACKPORT)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(BACKPORT)
	@$(BACKPORT)/bin/python -m pip install --disable-pip-version-check --prefer-binary --quiet \
		--no-compile --editable . 'django==5.2.*' 'django-tasks==0.12.*' freezegun pytest opentelemetry-sdk \
		'psycopg[binary]'
	@touch $@

$(NO_TASKS)/installed: setup.py pyproject.toml
	@$(NO_TASKS)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(NO_TASKS)
	@$(NO_TASKS)/bin/python -m pip install --disable-pip-version-check --prefer-binary --quiet \
		--no-compile --editable . 'django==5.2.*'
	@touch $@

vm-parts: $(FOR_TESTS) ## say which machines `make test-vm` needs after the changes since the last release
	@$(BIN)/python -m tests.vm.changes

test-vm: $(FOR_TESTS) ## run the manual's deployments under real systemd, Docker and Kubernetes, in QEMU; PARTS, WHEEL
	@$(BIN)/python -m tests.vm $(PARTS)

# They have only limits against hangs, so they can yield the processor to the tests that have.
test-slow: $(FOR_ALL) ## run the other tests that `make test` leaves out
	@nice -n 19 $(RUN_TESTS) slow $(TIER) --slowest $(SLOWEST)

slow-list: $(FOR_ALL) ## measure which tests `make test` leaves out; needs an idle machine
	@$(RUN_TESTS) --record

check: $(FOR_ALL) ## lint, format, types (also for macOS and Windows) and the direction of imports; changes nothing
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin kvtwist
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 kvtwist \
		--follow-imports silent --exclude '^kvtwist/($(UNIX_ONLY))\.py$$'
	$(BIN)/lint-imports --no-logo

references: $(FOR_TESTS) ## regenerate the reference pages in docs/ from the code
	$(BIN)/python -m tests.references --rewrite

docs: $(FOR_ALL) ## build the manual as a website in build/docs; fails on a broken link
	rm -rf build/docs
	$(BIN)/sphinx-build --quiet --fail-on-warning --conf-dir docs --doctree-dir build/docs/.doctrees . build/docs
	@echo 'Open build/docs/index.html'

bench: $(FOR_TESTS) ## run every benchmark
	@set -e; for script in $(BENCHMARKS); do \
		echo "== $$script"; \
		$(BIN)/python "$$script"; \
	done

# From a source distribution, so the checkout gets no build files.
wheel: ## build the compiled wheel for PYTHON in dist/; needs a C compiler
	rm -rf dist/new $(BUILDER)
	$(PYTHON) -m venv $(BUILDER)
	$(BUILDER)/bin/pip install --quiet --disable-pip-version-check 'build>=1.6'
	KVTWIST_COMPILE=1 $(BUILDER)/bin/python -m build --quiet --outdir dist/new
	rm -f dist/kvtwist-* && mv dist/new/* dist/ && rmdir dist/new

portable-wheel: wheel ## the same, but repaired by auditwheel, for other Linux systems and for an index
	$(BUILDER)/bin/pip install --quiet --disable-pip-version-check auditwheel patchelf
	PATH="$(CURDIR)/$(BUILDER)/bin:$$PATH" auditwheel repair --wheel-dir dist dist/kvtwist-*.whl
	rm dist/kvtwist-*-linux_*.whl

test-wheel: $(FOR_TESTS) ## build that, install it elsewhere without a compiler, and run the README
	@$(BIN)/python -m unittest tests.packaging.portable_wheel

compiled: wheel ## install the compiled wheel in .venv-compiled, as on a machine without a compiler
	rm -rf $(COMPILED)
	$(PYTHON) -m venv $(COMPILED)
	CC=false $(COMPILED)/bin/pip install --quiet --disable-pip-version-check --only-binary :all: \
		--no-compile "$$(echo dist/kvtwist-*.whl)[test]"

# A copy: beside the sources, they would find those first.
test-compiled: ## run tests of what `make compiled` has made
	rm -rf $(COMPILED)/$(or $(GROUPS),$(error GROUPS is empty)) && mkdir $(COMPILED)/$(GROUPS)
	cp -r tests examples docs README.md $(COMPILED)/$(GROUPS)/
	cd $(COMPILED)/$(GROUPS) && $(SEEDED) $(CURDIR)/$(COMPILED)/bin/python -m tests.compiled $(GROUPS) --slowest $(SLOWEST)

fuzz: $(FOR_TESTS) ## feed the Redis proxy and the wire with damaged bytes for twelve minutes
	$(BIN)/python -m tests.fuzz.resp
	$(BIN)/python -m tests.fuzz.wire

campaign: $(FOR_ALL) ## search for bugs with new seeds, and hunt Raft's mutants; SEED, SIZE, PARTS
	@$(BIN)/python -m tests.campaign $(if $(SEED),--seed $(SEED)) $(if $(SIZE),--size $(SIZE)) $(PARTS)

mutant-seeds: $(FOR_TESTS) ## store a seed that catches each mutant, when hunts have become slow
	$(BIN)/python -m tests.simulation.hunt --rewrite

# How long, and which schedule of faults: another one each time without SEED.
SECONDS ?= 180
chaos: $(FOR_TESTS) ## kill, freeze, restart and cut off real nodes under load; SECONDS, SEED, CHANGES, ENGINE, TRANSACTIONS, SWITCHES, CACHE
	$(BIN)/python -m tests.chaos --seconds $(SECONDS) $(if $(SEED),--seed $(SEED)) \
		$(if $(CHANGES),--changes $(CHANGES)) $(if $(ENGINE),--engine $(ENGINE)) \
		$(if $(TRANSACTIONS),--transactions) $(if $(SWITCHES),--switches) $(if $(CACHE),--cache)

lessons: $(FOR_TESTS) ## record the lessons as web pages in build/lessons
	$(BIN)/python docs/start/lessons.py build/lessons

# The data of nodes started here (*.kvtwist/) stays: it is not ours to delete.
clean: ## remove what the other targets made, the virtual environment too
	rm -rf $(VENV) $(COMPILED) build dist *.egg-info _trial_temp* .hypothesis
	rm -rf .mypy_cache .ruff_cache .pytest_cache .import_linter_cache
	rm -f twisted/plugins/dropin.cache
	find kvtwist twisted tests benchmarks -name __pycache__ -prune -exec rm -rf {} +

# Editable, so that only a change of the dependencies asks for another install.
# A working .venv keeps its Python: `venv` with another one would mix the two.
define MAKE_VENV
@$(BIN)/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv $(VENV) || \
	{ echo 'kvtwist needs Python 3.14 with its module venv: install it, or name it with PYTHON=' >&2; exit 1; }
@$(BIN)/python -c 'import sys; sys.exit(sys.version_info < (3, 14) and ".venv has a Python before 3.14: run make clean, and try again with Python 3.14" or 0)'
endef
$(INSTALLED): setup.py pyproject.toml
	$(MAKE_VENV)
	$(PIP_INSTALL) --editable .
	@touch $@

# Most modules of these are never imported, so their bytecode is left to the first use.
$(FOR_TESTS): setup.py pyproject.toml
	@echo 'Installing what the tests need, once: about half a minute'
	$(MAKE_VENV)
	@$(PIP_INSTALL) --quiet --no-compile --editable '.[test]'
	@touch $(INSTALLED) $@

$(FOR_ALL): setup.py pyproject.toml
	@echo 'Installing what the tests, linters and builds need, once: about half a minute'
	$(MAKE_VENV)
	@$(PIP_INSTALL) --quiet --no-compile --editable '.[dev,test]'
	@touch $(INSTALLED) $(FOR_TESTS) $@

# Several goals could start several pips at once, with -j.
ifneq ($(word 2,$(MAKECMDGOALS)),)
$(FOR_TESTS): $(INSTALLED)
$(FOR_ALL): $(FOR_TESTS)
endif
