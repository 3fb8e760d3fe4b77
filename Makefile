# Two commands for a fresh clone: `make demo` and `make test`. Developers go through tox: CONTRIBUTING.md.

# The newest Python that runs and is 3.14 or newer (a shim may be found and yet be dead); PYTHON=... overrides.
PYTHON ?= $(shell for python in python3.15 python3.14 python3; do \
    $$python -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null && echo $$python && break; done)

TOX := .venv/bin/tox
STAMP := .venv/installed.stamp
PROJECTS := pyproject.toml mpreg_core/pyproject.toml $(wildcard plugins/*/pyproject.toml)

.DEFAULT_GOAL := help
.PHONY: help install demo test test-all lint type docs bench benchmarks pictures build clean

help: ## Show this list
	@sed -n 's/^\([a-z -]*\):.*## /\1\t/p' Makefile | expand -t 22

install: $(STAMP) ## Create .venv with the core, every plugin and the tools

$(STAMP): $(PROJECTS) contrib/constraints.txt contrib/tools/bootstrap.py
	@test -n "$(PYTHON)" || { echo "make: no Python 3.14 or newer found; name one with PYTHON=/path/to/python3" >&2; exit 1; }
	$(PYTHON) contrib/tools/bootstrap.py
	@touch $@

demo: install ## Run three regions on loopback, or `mpreg demo` with ARGS
	.venv/bin/mpreg demo $(or $(ARGS),--shape 1x3x2)

test: install ## Run lint, types, the plugin combinations and the quick tests; ARGS go to tox
	$(TOX) run-parallel --parallel 2 --parallel-live $(ARGS)

test-all: test ## Run `make test`, then the docs and the slow tests
	$(TOX) run-parallel --parallel 2 --parallel-live -e slow,docs

build: install ## Build the wheels of all distributions into dist, and try them
	$(TOX) -e build -- wheels

lint type docs bench: install ## Run the tox environment of that name; ARGS go to its command
	$(TOX) -e $@ $(if $(ARGS),-- $(ARGS))

benchmarks: install ## Measure beside the peers, and write the tables of the docs; ARGS=--help lists what it needs
	.venv/bin/python contrib/benchmarks/publish.py $(ARGS)

pictures: install ## Take the pictures of the docs from a running demo; needs Chromium
	.venv/bin/python contrib/tools/pictures.py

clean: ## Remove what was built or installed
	rm -rf .venv .tox dist docs/_build .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
