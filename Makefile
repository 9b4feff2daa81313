# Two commands: `make run` and `make test`. `make help` lists the others.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CARGO ?= cargo
VENV := target/tools/venv/bin
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
# One build serves `make run`, the tests and the benchmarks. A choice of packages would give dependencies other features,
# and compile them again.
ONE_BUILD := --release --locked --workspace
SUITES := --features sixfold-tests/suites
# Builds and runs a program, which starts the `sixfold` beside it. PROFILE=shipped takes the build of the packages.
PROFILE := release
PRODUCT := $(if $(filter shipped,$(PROFILE)),shipped,build)
run = $(CARGO) build --profile $(PROFILE) --locked --workspace --features sixfold-tests/programs --bin $(1) && tools/run "$(TARGET_DIR)/$(PROFILE)/$(1)"

.PHONY: help
help:
	@echo "make run             Start a local cluster in $(DIR) (DIR=... PG=18, or ENGINE=mysql VERSION=8.4; ARGS='--port 6000')"
	@echo "make build           Build the binary and the preload libraries into target/release"
	@echo "make shipped         Build them into target/shipped, with the management code optimised too"
	@echo "make deb             Build the Debian package, with units, completions and manual pages"
	@echo "make image           Build the container image for Kubernetes, without a registry (WITH_MYSQL=8.4 adds MySQL)"
	@echo "make release         Build the packages, tarball, image and chart into $(DIST) (SIGNING_KEY=...); test-release checks them"
	@echo "make console         Rebuild the web console's committed bundle from console/src"
	@echo "make test            Run the unit tests, the simulators and each feature's journey (ARGS=FILTER, JOBS=N, DEBUG=1)"
	@echo "make test-suite      Run a suite of further end-to-end tests (SUITE=storage; FULL=1 adds its long ones)"
	@echo "make test-changed    Run the suites that cover what has changed (SINCE=COMMIT, FULL=1)"
	@echo "make test-full       Run all cases, seeds and suites, or resume that (PARTS=N, ONLY='WORD !WORD')"
	@echo "make test-postgres   Run only PostgreSQL's regression, isolation and contrib suites (ARGS=SUITE)"
	@echo "make test-mariadb    Run only MariaDB's InnoDB tests (ARGS=WORD)"
	@echo "make test-mysql      Run only MySQL's InnoDB tests (ARGS=WORD)"
	@echo "make test-django     Run Django's tests on MySQL, across a failover (ARGS='LABEL LABEL', or ARGS=all)"
	@echo "make test-mysql-pages Compare MySQL's page writes with the pages built from its redo (ARGS=WORD)"
	@echo "make test-drivers    Run psycopg's and asyncpg's suites through write forwarding"
	@echo "make test-kubernetes Test the chart and the operator on three nodes (bench-kubernetes times them)"
	@echo "make test-upgrade    Test upgrades from the releases, built from git history (RELEASES=0.4.0 for one)"
	@echo "make test-etcd       Run the tests that use etcd on Debian 13's version of it"
	@echo "make test-arm        Cross-compile for arm64, and run the tour and the unit tests under emulation"
	@echo "make test-large      Test gigabyte-sized databases and values"
	@echo "make test-groups     Run the end-to-end and large tests with many protection groups"
	@echo "make soak HOURS=N    Run workloads for N hours, injecting a fault every 30 seconds"
	@echo "make bench           Compare with a stock primary and two standbys on equal hosts, as root (ARGS=--help lists the rest; PROFILE=shipped)"
	@echo "make bench-reboot    Reboot the writer's host of three under systemd, and time the pause of writes"
	@echo "make plots           Redraw the plots in docs/pictures from the tables of docs/reference/benchmarks.md"
	@echo "make sim SEEDS=N     Run the simulator with N seeds"
	@echo "make sim-management  Run the control plane, agents, daemons and operations in a simulation (ARGS=--help)"
	@echo "make plants          Inject bugs into the segment store, backup and management, and check that the simulators find them (ARGS=WORD)"
	@echo "make fuzz SECONDS=N  Fuzz each parser and redo for N seconds (TARGETS='redo_page ...')"
	@echo "make instructions    Compare instruction counts with the recorded ones"
	@echo "make ci              Check formatting, lints and docs; run instructions, test, and a slice of the suites or fuzz"
	@echo "make install-NAME    Get a tool or a group of tools/table.txt; the other targets get theirs by themselves"
	@echo "make clean           Remove what was built, and the tools that were unpacked"

# Building and running

.PHONY: build shipped run deb console clean
DIR ?= ./sixfold-dev

build:
	$(CARGO) build --release --locked

shipped soak bench bench-reboot: export CARGO_PROFILE_SHIPPED_DEBUG = false
shipped:
	$(CARGO) build --profile shipped --locked

MYSQL_SERVER := $(if $(filter 8.4 9.7,$(VERSION)),mysql-$(VERSION),$(if $(filter 11.8,$(VERSION)),mariadb-11.8,mysql))
run: install $(if $(filter mysql mariadb,$(ENGINE)),install-$(MYSQL_SERVER)) build
	tools/run --for-use "$(TARGET_DIR)/release/sixfold" dev up --dir "$(DIR)" $(if $(ENGINE),--engine $(ENGINE)) $(if $(PG),--pg-version $(PG)) \
	  $(if $(VERSION),--engine-version $(VERSION)) $(ARGS)

deb: shipped
	deploy/build-deb "$(TARGET_DIR)/shipped" target/deb

console: install-web
	cd console && ../tools/run npm run --silent build

clean:
	tools/install --remove
	rm -rf fuzz/target
	$(CARGO) clean

# Tests, which docs/internals/testing.md describes

.PHONY: test test-suite test-changed test-slice test-full test-etcd test-version test-groups test-large test-install test-doc test-model test-instructions
TEST = @tools/run $(CARGO) xtask test $(if $(JOBS),--jobs $(JOBS)) $(if $(FULL),--full) $(if $(DEBUG),--debug) $(TEST_FLAGS)
BUILD_TESTS = $(CARGO) build $(ONE_BUILD) $(SUITES) --lib --bin sixfold --bin sixfold-operator
IGNORED_TESTS = tools/run $(CARGO) test $(ONE_BUILD) $(SUITES) --test e2e -- --ignored
MINUTES ?= 3

test: $(if $(ARGS)$(FULL),install-suites,install-test)
	$(TEST) $(ARGS)

test-suite: install-suites
	$(TEST) --suites '$(SUITE)'

$(if $(filter test-changed,$(MAKECMDGOALS)),$(if $(SINCE),,$(error Name a commit, as in SINCE=main or SINCE=HEAD)))
test-changed: install-suites
	$(TEST) --changed '$(SINCE)'

test-slice: install-suites
	$(TEST) --slice $(MINUTES)

# xtask/src/test/full.rs lists the parts. With ARGS, only those of PostgreSQL's suites run.
test-full: install-suites install-full install-ci
ifeq ($(ARGS),)
	tools/run $(CARGO) xtask test-full $(if $(JOBS),--jobs $(JOBS)) $(if $(PARTS),--parts $(PARTS)) $(ONLY)
else
	for major in 15 $(if $(SIXFOLD_PG16_SOURCE),16) 17 18; do $(MAKE) --no-print-directory test-postgres PG=$$major; done
endif

# The other tests use Debian 12's etcd, which is the oldest that works.
test-etcd: install-suites install-etcd-3.5
	mkdir -p target/tmp/etcd && ln -sf $(CURDIR)/target/tools/etcd-3.5/usr/bin/etcd target/tmp/etcd/
	PATH="$(CURDIR)/target/tmp/etcd:$$PATH" $(MAKE) --no-print-directory test ARGS='$(addprefix e2e::,$(WITH_ETCD))'
WITH_ETCD := control_plane:: control_recovery:: etcd_faults:: installation:: security::etcd:: security::installed::

ON_EVERY_VERSION := reports:: small_cache:: operations::kept:: operations::orphans:: operations::reserve:: pacing:: prewarm:: \
  failover:: unbuildable_pages::readers slots:: backup:: backups:: versions::minors::a_ client_address:: access::pooled_ global:: \
  forwarding::state:: forwarding::differential:: migrate::a_stock_server migrate::command_line::
test-version: install-suites
	$(TEST) $(addprefix e2e::,$(ON_EVERY_VERSION))

test-groups: export SIXFOLD_TEST_GROUP_SIZE = 8MB
test-groups: install-suites
	$(TEST) e2e::
	$(MAKE) test-large

test-large: install build
	$(IGNORED_TESTS) large:: hard_values:: --test-threads=1 --nocapture

# `cargo install --git` of the last commit.
test-install: install install-hosts
	$(IGNORED_TESTS) install::full::

test-doc:
	$(CARGO) test $(ONE_BUILD) --doc

test-model:
	$(CARGO) test $(ONE_BUILD) --test explore -- --ignored --test-threads=1

test-instructions: install-ci
	tools/run $(CARGO) xtask instructions --all

# Other projects' own test suites

.PHONY: test-postgres test-mariadb test-mysql test-mysql-pages test-django test-drivers
MARIADB_SUITE = tools/run $(VENV)/python tests/python/mariadb_suite.py --sixfold target/release/sixfold

test-postgres: install install-bzip2 $(if $(filter-out 15,$(PG)),install-bison install-flex) build
	$(call run,full) $(ARGS)

test-mariadb: install install-mysql build
	@tools/install venv mariadb-11.8 mariadb-test mariadb-test-11.8
	$(MARIADB_SUITE) --packages target/tools/mariadb-test --report target/mariadb-suite.txt \
	  --server "$$(tools/run printenv SIXFOLD_MARIADBD || echo /usr/sbin/mariadbd)" $(ARGS)
	$(MARIADB_SUITE) --packages target/tools/mariadb-test-11.8 --report target/mariadb-suite-11.8.txt \
	  --server "$$(tools/run printenv SIXFOLD_MARIADBD_11_8)" $(ARGS)

test-mysql: install build
	@tools/install venv mysql-test-9.7
	tools/run $(VENV)/python tests/python/mysql_suite.py --sixfold target/release/sixfold \
	  --packages target/tools/mysql-test-9.7 --report target/mysql-suite.txt $(ARGS)

test-django: install build
	@tools/install django mysql-8.4 mysql-9.7
	for series in 8_4 9_7; do tools/run target/tools/django/venv/bin/python tests/python/django_suite.py \
	  --sixfold target/release/sixfold --server "$$(tools/run printenv SIXFOLD_MYSQLD_$$series)" --tests target/tools/django/tests $(ARGS); done

test-mysql-pages: install
	@tools/install venv mysql-8.4 mysql-9.7 mysql-test-9.7
	$(BUILD_TESTS)
	tools/run $(CARGO) test $(ONE_BUILD) $(SUITES) --test mysql_oracle_it -- --ignored --nocapture
	tools/run $(VENV)/python tests/python/mysql_pages.py --packages target/tools/mysql-test-9.7 \
	  --oracle "$(TARGET_DIR)/release/libsixfold_mysql_oracle.so" --report target/mysql-pages.txt $(ARGS)

test-drivers: install install-venv install-drivers
	$(BUILD_TESTS)
	$(IGNORED_TESTS) --nocapture forwarding::full::the_suites_

# Simulation, soak and benchmarks

.PHONY: sim sim-management plants soak bench bench-reboot instructions
SEEDS ?= 200
HOURS ?= 2
REPORT ?= target/soak.md
BENCH_NEEDS_8.4 := mysql-8.4
BENCH_NEEDS_9.7 := mysql-9.7
BENCH_NEEDS_backup := bench
BENCH_NEEDS_bandwidth := bench
BENCH_NEEDS_blue-green := pg18 proxies
BENCH_NEEDS_mysql := mysql sysbench
BENCH_NEEDS_router := proxies

sim:
	$(call run,sixfold-sim) --seeds $(SEEDS) $(ARGS)

sim-management:
	$(call run,sixfold-management-sim) $(or $(ARGS),seeds)

plants:
	$(CARGO) xtask plants $(ARGS)

soak: install $(PRODUCT) install-faketime
	$(call run,soak) --hours $(HOURS) --report $(REPORT) $(ARGS)

bench: install $(PRODUCT) $(addprefix install-,$(foreach word,$(ARGS),$(BENCH_NEEDS_$(word))))
	$(call run,sixfold-bench) $(ARGS)

bench-reboot: install $(PRODUCT) install-hosts
	$(call run,reboots) $(ARGS)

.PHONY: plots
plots: install-venv
	$(VENV)/python benches/plots.py

instructions: install-ci
	$(CARGO) xtask instructions

# Linters and CI

OTHER_LINTERS := lint-fuzz lint-console lint-monitoring lint-python lint-drivers lint-shell
.PHONY: fmt tidy docs lint lint-rust $(OTHER_LINTERS) ci ci-tools ci-build
MYPY := $(VENV)/mypy --strict --cache-dir target/mypy

fmt:
	$(CARGO) fmt --all --check
	cd fuzz && $(CARGO) fmt --check

tidy:
	$(CARGO) xtask tidy

docs:
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(CARGO) doc $(ONE_BUILD) --no-deps --document-private-items -q

lint: lint-rust $(OTHER_LINTERS)

lint-rust: install
	$(CARGO) clippy $(ONE_BUILD) --all-targets --all-features -- -D warnings

lint-console: install-web
	cd console && ../tools/run npm run --silent lint

lint-monitoring: install-promtool install-venv
	tools/run promtool check config --syntax-only deploy/monitoring/prometheus.yml
	tools/run promtool test rules deploy/monitoring/alerts-test.yml
	tools/run $(VENV)/python tests/python/monitoring.py promtool

lint-python: install-venv
	$(VENV)/ruff check --no-cache --config tests/python/ruff.toml benches/plots.py
	$(VENV)/ruff format --no-cache --check --config tests/python/ruff.toml benches/plots.py
	$(VENV)/ruff check --no-cache tests/python
	$(VENV)/ruff format --no-cache --check tests/python
	$(MYPY) tests/python/pin_api.py tests/python/network_policies.py tests/python/mysql_pages.py benches/plots.py
	$(VENV)/python benches/plots.py --check

lint-drivers: install-venv
	$(MYPY) tests/python/forwarding_suites.py

lint-shell: install-shellcheck
	tools/run shellcheck --external-sources --check-sourced tools/{install,micromamba,run,update-postgres} .cargo/rustc

# Downloads and a chain of dependent crates both leave a core idle, so two lanes run side by side. Only one of them gets tools,
# and only the other builds in target/release. One commit in four has the fuzz targets as its slice.
CI_MAKE = $(MAKE) --no-print-directory TEST_FLAGS=--strict SECONDS=2
IS_FUZZED = $(filter %0 %4 %8 %c,$(shell git rev-parse HEAD 2>/dev/null))
ci: install-ci
	$(CI_MAKE) ci-tools & tools=$$!; status=0; $(CI_MAKE) ci-build || status=$$?; wait $$tools; exit $$status
	$(CI_MAKE) test
	$(if $(IS_FUZZED),CARGO_PROFILE_RELEASE_OPT_LEVEL=1 $(CI_MAKE) fuzz,$(CI_MAKE) test-slice)
ci-tools: $(if $(IS_FUZZED),install-test,install-suites) $(OTHER_LINTERS)
ci-build: fmt tidy lint-rust docs build instructions

include tools/tools.mk
include fuzz/fuzz.mk
include tests/released/releases.mk
include deploy/kubernetes/kubernetes.mk
include deploy/release/release.mk
include tests/shell/arm/arm.mk
