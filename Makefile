# Development commands. Dependencies are installed into .venv from the lock files on first use, and again only
# when they change.
SHELL := /bin/bash
# In a command that SSH starts, bash would read its start-up files, which fail with -u and can change the PATH.
.SHELLFLAGS := --norc -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.NOTPARALLEL:

VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
DEVELOPMENT := $(VENV)/.installed-dev
DESCRIPTIONS := $(VENV)/share/github/.installed
# Tests in one file run on the same worker so that they share fixtures. There are more workers than CPUs, because
# some of them are usually waiting for a daemon.
WORKERS ?= $$(($$(nproc) + 2))
PYTEST = $(BIN)/python -m pytest -q -n $(WORKERS) --dist loadfile --no-loadscope-reorder
MYPY := $(BIN)/mypy
PIP := $(BIN)/python -m pip --disable-pip-version-check --no-cache-dir -qq
LOCK := $(BIN)/uv pip compile pyproject.toml --all-extras --universal --python-version 3.11 --generate-hashes \
    --no-annotate --no-emit-index-url --custom-compile-command 'make lock' --quiet

.PHONY: help install descriptions demo quick test test-slow test-full lint format generate docs types check coverage bench simulate nightly soak package package-test service-test host-test lock clean

help: ## Show this list
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 14

install: $(INSTALLED) ## Install Coterie into .venv, without the development tools
	@echo "Installed: $(BIN)/coterie"

demo: $(INSTALLED) ## Scrape a local site with three machines, and kill one of them during the run
	@$(BIN)/python tests/testnet/demo.py

# Runs mypy in the background and pytest with the options $(1), and fails if either fails. mypy's output appears only if
# it fails, so that the last line is otherwise pytest's summary. In a fresh clone, one process first compiles the tests
# to bytecode, so that the workers do not each do so. The real run reports any error of that process.
define check_types_and_test
@report=$$(mktemp); $(MYPY) >"$$report" 2>&1 & mypy=$$!; \
trap 'rm -f "$$report"; jobs -pr | xargs -r kill' EXIT; \
export PYTHONDONTWRITEBYTECODE=; \
[ -d tests/__pycache__ ] || $(BIN)/python -m pytest -q --collect-only $(1) >/dev/null 2>&1 || true; \
echo "Running mypy and pytest"; \
status=0; $(PYTEST) $(1) || status=$$?; \
wait $$mypy || { echo "mypy failed:"; cat "$$report"; status=1; }; \
exit $$status
endef

quick: WORKERS = $$(nproc)
quick: lint $(DESCRIPTIONS) ## Like `make test`, without daemons and simulations
	$(call check_types_and_test,--quick)

test: WORKERS = $$(($$(nproc) + 1))
test: lint $(DESCRIPTIONS) ## Run the linters, the type checker and the fast tier of the tests
	$(call check_types_and_test,--tier fast)

test-slow: docs $(DESCRIPTIONS) ## Build the manual, and run the tests that are slow or need tools or privileges
	PYTHONDONTWRITEBYTECODE= $(PYTEST) --tier slow --durations 25

test-full: test test-slow ## Run everything that a commit must pass

lint: $(DEVELOPMENT) ## Run ruff and check the import contracts
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-logo

format: $(DEVELOPMENT) ## Format the code and apply ruff's fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

generate: $(DEVELOPMENT) ## Regenerate the files that are derived from the source
	for generator in tests/support/generate_*.py; do PYTHONPATH=tests $(BIN)/python -P "$$generator"; done
	$(BIN)/python -m coterie.engine.files.file_model
	reference=$$($(BIN)/coterie config); echo "$$reference" >config/coterie.yaml

docs: $(DEVELOPMENT) ## Build the manual as a searchable site in .site/, and check its links
	$(BIN)/python -P tests/support/build_site.py
	@echo "To view the manual at http://127.0.0.1:8000, run: $(BIN)/python -m http.server -b 127.0.0.1 -d .site"

types: $(DEVELOPMENT) ## Type-check the source with mypy in strict mode
	$(MYPY)

check: $(DESCRIPTIONS) ## Run both tiers of the tests, without the linters
	$(PYTEST)

coverage: $(DESCRIPTIONS) ## Run the tests and report uncovered lines
	$(BIN)/coverage run -m pytest -q
	$(BIN)/coverage report --skip-covered --show-missing

bench: $(DEVELOPMENT) ## Measure speed and memory usage on this machine
	$(BIN)/python tests/bench/run.py

simulate: SEEDS ?= 1000
simulate: $(DEVELOPMENT) ## Simulate clusters with a virtual clock: make simulate SEEDS=1000
	$(BIN)/python tests/simulation/night.py --seeds $(SEEDS)

nightly: MINUTES ?= 240
nightly: PYTHONS ?= python3.11 python3.14
nightly: $(DESCRIPTIONS) ## Run long tests with fresh seeds for a given time: make nightly MINUTES=240
	@$(BIN)/python tests/nightly/run.py --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) --pythons $(PYTHONS)

soak: $(DEVELOPMENT) ## Check for resource leaks over a simulated week, or on ten real daemons with HOURS=1
	$(BIN)/python tests/soak/$(if $(HOURS),hours.py --hours $(HOURS),week.py)

package: $(DEVELOPMENT) ## Build a Debian package and a portable archive in dist/, each with a bundled Python
	.ci/package/build

package-test: $(DEVELOPMENT) ## Test the output of `make package` on minimal Debian 12 and 13 (requires root)
	tests/packaging/bare/run.sh
	unshare --mount --pid --fork --kill-child --mount-proc $(BIN)/python tests/packaging/bare/booted.py

service-test: $(DEVELOPMENT) ## Test the service in a container booted with systemd (requires root)
	@{ command -v mmdebstrap && command -v systemd-nspawn && dpkg -s build-essential libgmp-dev; } >/dev/null || \
	    { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y \
	    build-essential libgmp-dev mmdebstrap systemd-container; } >/dev/null
	unshare --mount --pid --fork --kill-child --mount-proc $(BIN)/python tests/service/run.py

host-test: $(DEVELOPMENT) ## Follow the README and its hints on Debian 13 in QEMU (requires root)
	$(BIN)/python tests/hosts/run.py

lock: $(DEVELOPMENT) ## Regenerate the lock files for Python 3.11 to 3.14
	$(PIP) install uv
	$(LOCK) --group dev --upgrade -o requirements-dev.lock
	$(LOCK) --group build --constraint requirements-dev.lock --upgrade -o requirements.lock

descriptions: $(DESCRIPTIONS) ## Install the forges' API descriptions, which the tests need

clean: ## Remove all generated files
	rm -rf $(VENV) .venv-* .service-test .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .coverage dist
	rm -rf .site .cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# The lock files are complete, except for the dependencies that pyproject.toml overrides, so pip must not resolve any.
# pip compiles bytecode on one CPU, which takes longer than the installation. Compiling only pays off for modules that
# are imported, so the recipe imports them, with bytecode caching on even if the environment disables it.
INSTALL_LOCKED := $(PIP) install --require-hashes --no-deps --no-compile -r
PRECOMPILE := PYTHONDONTWRITEBYTECODE= $(BIN)/python

$(INSTALLED): requirements.lock pyproject.toml .ci/prepare
	@python=$$(.ci/prepare); \
	$(BIN)/python -c 'import pip' 2>/dev/null || "$$python" -m venv --clear $(VENV)
	@echo "Installing the packages from requirements.lock into $(VENV) ..."
	@$(INSTALL_LOCKED) requirements.lock
	@PYTHONDONTWRITEBYTECODE= $(PIP) install --no-deps --no-build-isolation --editable .
	@# libp2p depends on trio-typing, whose outdated stubs would shadow trio's own type annotations.
	@rm -rf $(VENV)/lib/python3*/site-packages/trio-stubs
	@$(PRECOMPILE) -m compileall -q daemon protocols & $(PRECOMPILE) -c 'import coterie.app.app, rich.console'; wait $$!
	@touch $@

$(DEVELOPMENT): $(INSTALLED) requirements-dev.lock
	@echo "Installing the development tools from requirements-dev.lock ..."
	@$(INSTALL_LOCKED) requirements-dev.lock
	@$(PRECOMPILE) -m compileall -q -j 0 $(VENV)/lib
	@touch $@

$(DESCRIPTIONS): tests/support/fake_forge/install_github.py tests/support/fake_forge/install_gitea.py | $(DEVELOPMENT)
	@echo "Installing the forges' API descriptions and example payloads ..."
	@cd tests && ../$(BIN)/python -m support.fake_forge.install_github
	@cd tests && ../$(BIN)/python -m support.fake_forge.install_gitea
	@touch $@
