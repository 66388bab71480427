# Development commands. Dependencies are installed into .venv from requirements.lock on first use, and again only
# when they change.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.NOTPARALLEL:

VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
# Tests in one file run on the same worker so that they share fixtures. There is one more worker than CPUs, because
# one of them is usually waiting for a daemon.
PYTEST := $(BIN)/python -m pytest -q -n $$(($$(nproc) + 1)) --dist loadfile --no-loadscope-reorder
PIP := $(BIN)/python -m pip --disable-pip-version-check -qq

.PHONY: help install demo test lint format types check coverage bench simulate nightly soak package package-test service-test lock clean

help: ## Show this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 14

install: $(INSTALLED) ## Install into .venv without running anything else
	@echo "Installed: $(BIN)/coterie"

demo: $(INSTALLED) ## Run a workflow on three peers and kill one of them during the run
	@$(BIN)/python tests/testnet/demo.py

# mypy uses only one CPU. Compile the tests to bytecode in parallel with it, so that the workers do not each do so.
test: lint ## Run the linters, the type checker and the tests
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -q --collect-only >/dev/null 2>&1 & \
	echo "$(BIN)/mypy"; $(BIN)/mypy; wait
	$(PYTEST)

lint: $(INSTALLED) ## Run ruff and check the import contracts
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-logo

format: $(INSTALLED) ## Format the code and apply ruff's fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

types: $(INSTALLED) ## Type-check the source with mypy in strict mode
	$(BIN)/mypy

check: $(INSTALLED) ## Run the tests on all CPUs
	$(PYTEST)

coverage: $(INSTALLED) ## Run the tests and report uncovered lines
	$(BIN)/coverage run -m pytest -q
	$(BIN)/coverage report --skip-covered --show-missing

bench: $(INSTALLED) ## Measure speed and memory usage on this machine
	$(BIN)/python tests/bench/run.py

simulate: SEEDS ?= 1000
simulate: $(INSTALLED) ## Simulate clusters with a virtual clock: make simulate SEEDS=1000
	$(BIN)/python tests/simulation/night.py --seeds $(SEEDS)

nightly: SEEDS ?= 10000
nightly: $(INSTALLED) ## Run the slow tests (marked `nightly`), then 10,000 cluster simulations
	@failed=0; \
	$(PYTEST) -m nightly || failed=1; \
	$(BIN)/python tests/simulation/night.py --seeds $(SEEDS) || failed=1; \
	exit $$failed

soak: $(INSTALLED) ## Check for resource leaks over a simulated week, or on ten real daemons with HOURS=1
	$(BIN)/python tests/soak/$(if $(HOURS),hours.py --hours $(HOURS),week.py)

package: $(INSTALLED) ## Build a Debian package and a portable archive in dist/, each with a bundled Python
	.ci/package/build

package-test: $(INSTALLED) ## Test the output of `make package` on minimal Debian 12 and 13 (requires root)
	tests/packaging/bare/run.sh
	unshare --mount --pid --fork --kill-child --mount-proc $(BIN)/python tests/packaging/bare/booted.py

service-test: $(INSTALLED) ## Test the service in a container booted with systemd (requires root)
	@{ command -v mmdebstrap && command -v systemd-nspawn; } >/dev/null || \
	    { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y mmdebstrap systemd-container; } >/dev/null
	unshare --mount --pid --fork --kill-child --mount-proc $(BIN)/python tests/service/run.py

lock: $(INSTALLED) ## Regenerate requirements.lock for Python 3.11 to 3.13
	$(PIP) install uv
	$(BIN)/uv pip compile pyproject.toml --group dev --universal --python-version 3.11 --generate-hashes \
	    --no-annotate --no-emit-index-url --custom-compile-command 'make lock' --upgrade --quiet -o requirements.lock

clean: ## Remove all generated files
	rm -rf $(VENV) .venv-peers .service-test .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .coverage dist
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(INSTALLED): requirements.lock pyproject.toml .ci/prepare
	@python=$$(.ci/prepare); \
	$(BIN)/python -c 'import pip' 2>/dev/null || "$$python" -m venv --clear $(VENV)
	@echo "Installing the packages from requirements.lock into $(VENV) (about a minute the first time) ..."
	@$(PIP) install --require-hashes -r requirements.lock
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@# libp2p depends on trio-typing, whose outdated stubs would shadow trio's own type annotations.
	@rm -rf $(VENV)/lib/python3*/site-packages/trio-stubs
	@# Precompile in case the environment disables bytecode caching: compiling takes a third of a command's startup.
	@$(BIN)/python -m compileall -q daemon protocols
	@touch $@
