# Two commands: `make run` and `make test`. `make help` lists the others.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help install install-test install-minio install-proxies install-bench install-ci build run test test-full test-postgres test-upgrade released last-release released-api upgrade-fixtures test-large test-groups soak bench sim plants fmt lint tidy docs fuzz instructions ci clean

CARGO ?= cargo
PRODUCT := --release --locked -p sixfold-sixfold -p sixfold-shim -p sixfold-mysql-shim
# Builds and runs program $(2) of package $(1). `cargo run` would give dependencies other features than `make build` does,
# and compile them again.
run_release = $(CARGO) build $(PRODUCT) -p $(1) --bin $(2) && "$(or $(CARGO_TARGET_DIR),target)/release/$(2)"
DIR ?= ./sixfold-dev
SEEDS ?= 200
# How long each fuzz target runs, and which.
SECONDS ?= 60
TARGETS ?= $(patsubst fuzz/fuzz_targets/%.rs,%,$(wildcard fuzz/fuzz_targets/*.rs))
# PostgreSQL's server and contrib modules.
PACKAGES := postgresql-15 postgresql-client-15
PG_BIN := $(or $(SIXFOLD_PG_BIN),/usr/lib/postgresql/15/bin)
# The programs of another major version: those that SIXFOLD_PG18_BIN or the like names, else conda-forge's.
# Root runs the server as another user, who may not be able to enter this checkout.
PG_HOME := $(if $(filter 0,$(shell id -u)),/opt/sixfold,$(CURDIR)/target)
pg_bin_of = $(or $(SIXFOLD_PG$(1)_BIN),$(PG_HOME)/pg$(1)/bin)
# PG=16, 17 or 18 runs any target on that version. The distribution's or PGDG's package is used if it is installed.
ifneq ($(filter-out 15,$(PG)),)
PACKAGED := $(if $(SIXFOLD_PG$(PG)_BIN),,$(wildcard /usr/lib/postgresql/$(PG)/bin/postgres /usr/pgsql-$(PG)/bin/postgres))
PG_BIN := $(if $(PACKAGED),$(patsubst %/postgres,%,$(firstword $(PACKAGED))),$(call pg_bin_of,$(PG)))
export SIXFOLD_PG_BIN := $(PG_BIN)
install: $(if $(PACKAGED),,install-pg$(PG))
endif

help:
	@echo "make run             Start a local cluster in $(DIR) (DIR=... PG=18 ENGINE=mysql ARGS='--port 6000')"
	@echo "make build           Build the release binary and the preload library"
	@echo "make deb             Build the Debian package, with units, completions and manual pages"
	@echo "make image           Build the container image for Kubernetes, without a registry"
	@echo "make release         Build the packages, tarball, image and chart into $(DIST) (SIGNING_KEY=...); test-release checks them"
	@echo "make console         Rebuild the web console's committed bundle from console/src"
	@echo "make test            Run the unit, integration and end-to-end tests (ARGS=FILTER, JOBS=N)"
	@echo "make test-full       Run all cases, seeds and suites, or resume that (PARTS=N, ONLY='WORD !WORD')"
	@echo "make test-postgres   Run only PostgreSQL's regression, isolation and contrib suites (ARGS=SUITE)"
	@echo "make test-mariadb    Run only MariaDB's InnoDB tests (ARGS=WORD)"
	@echo "make test-drivers    Run psycopg's and asyncpg's suites through write forwarding"
	@echo "make test-kubernetes Test the chart and the operator on three nodes (bench-kubernetes times them)"
	@echo "make test-upgrade    Test upgrades from the releases, built from git history (RELEASES=0.4.0 for one)"
	@echo "make test-arm        Cross-compile for arm64, and run the tour and the unit tests under emulation"
	@echo "make test-large      Test gigabyte-sized databases and values"
	@echo "make test-groups     Run the end-to-end and large tests with many protection groups"
	@echo "make soak HOURS=N    Run workloads for N hours, injecting a fault every 30 seconds"
	@echo "make bench           Compare with a stock primary and two standbys (ARGS=--help lists the rest)"
	@echo "make bench-reboot    Reboot the writer's host of three under systemd, and time the pause of writes"
	@echo "make sim SEEDS=N     Run the simulator with N seeds"
	@echo "make plants          Inject bugs into the segment store and backup, and check that the simulators find them"
	@echo "make fuzz SECONDS=N  Fuzz each parser and redo for N seconds (TARGETS='redo_page ...')"
	@echo "make instructions    Compare instruction counts with the recorded ones"
	@echo "make ci              Check formatting, lints and docs; run test, instructions and fuzz"

# PostgreSQL and the C compiler that Rust links with come from the distribution. Root installs them;
# other users are told what to install.
install:
	@missing=""; \
	[ -x "$(PG_BIN)/postgres" ] && [ -x "$(PG_BIN)/pgbench" ] || missing="$(PACKAGES)"; \
	command -v cc >/dev/null || missing="$$missing gcc libc6-dev"; \
	[ -n "$$missing" ] || exit 0; \
	if [ "$$(id -u)" != 0 ]; then \
	  echo "Missing: $$missing. Install them (sudo apt-get install $$missing), or set SIXFOLD_PG_BIN to the programs of a PostgreSQL 15." >&2; \
	  exit 1; \
	fi; \
	echo "installing $$missing"; \
	install -d /etc/postgresql-common/createcluster.d; \
	echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.d/sixfold.conf; \
	apt-get update -qq; \
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing

# Ends a recipe whose tool cannot be had. That is an error, except for the tools of `make test`: the tests that need one
# are skipped and named at the end. `make ci` and `make test-full` accept neither.
UNAVAILABLE = exit 1
ifeq ($(filter ci test-full,$(MAKECMDGOALS)),)
install-test: UNAVAILABLE = { echo "  Going on; the tests that need it will be skipped." >&2; exit 0; }
install: UNAVAILABLE = exit 1
endif
# Installs Debian packages as root, and names them for other users.
apt_install = \
  if [ "$$(id -u)" != 0 ]; then echo Missing: $(1). To install: sudo apt-get install $(1) >&2; $(UNAVAILABLE); fi; \
  echo installing $(1); \
  apt-get update -qq -o Acquire::Retries=0 -o Acquire::http::Timeout=30 || true; \
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(1) || $(UNAVAILABLE)

# For tests only: etcd (tests start their own members; the packaged service stays off), `ip` for network
# namespaces, nft for packet loss in them, openssl for certificates, libfaketime for clock skew, RUM for generic WAL and systemd-analyze for the unit files.
FAKETIME := /usr/lib/$(shell uname -m)-linux-gnu/faketime/libfaketimeMT.so.1
.PHONY: install-test-packages install-host-packages
install-test: install install-test-packages install-host-packages install-minio install-pg18 target/venv/installed
install-test-packages:
	@missing=""; \
	command -v etcd >/dev/null || missing="etcd-server"; \
	command -v ip >/dev/null || missing="$$missing iproute2"; \
	command -v nft >/dev/null || missing="$$missing nftables"; \
	command -v mkfs.xfs >/dev/null || missing="$$missing xfsprogs"; \
	command -v openssl >/dev/null || missing="$$missing openssl"; \
	command -v curl >/dev/null || missing="$$missing curl"; \
	[ -e /usr/share/postgresql/15/extension/rum.control ] || missing="$$missing postgresql-15-rum"; \
	[ -e $(FAKETIME) ] || missing="$$missing libfaketime"; \
	[ -e /usr/share/i18n/locales/de_DE ] || missing="$$missing locales"; \
	command -v systemd-analyze >/dev/null || missing="$$missing systemd"; \
	[ -x /usr/sbin/pgbouncer ] || missing="$$missing pgbouncer"; \
	[ -n "$$missing" ] || exit 0; \
	for name in etcd pgbouncer; do \
	  if [ "$$(id -u)" = 0 ] && ! PATH=$$PATH:/usr/sbin command -v $$name >/dev/null; then \
	    install -d /etc/systemd/system; ln -sf /dev/null /etc/systemd/system/$$name.service; \
	  fi; \
	done; \
	$(call apt_install,$$missing)

# For the tests that boot hosts under systemd.
install-host-packages:
	@missing=""; \
	PATH=$$PATH:/usr/sbin command -v debootstrap >/dev/null || missing="debootstrap"; \
	command -v systemd-nspawn >/dev/null || missing="$$missing systemd-container"; \
	[ -n "$$missing" ] || exit 0; \
	$(call apt_install,$$missing)

# The disks of those hosts: Debian 12, and 13 for `make test-full`.
install-test: target/hosts/bookworm.built
test-full: target/hosts/trixie.built
target/hosts/%.built: tests/shell/build-host-image deploy/depends | install-host-packages
	@if [ "$$(id -u)" != 0 ]; then echo "Missing: a disk for the test hosts, which only root can build." >&2; $(UNAVAILABLE); fi; \
	echo "building a Debian $* host"; \
	mkdir -p $(@D); \
	$< $* "$(CURDIR)/target/hosts/$*" > $(@D)/$*.log 2>&1 || { tail $(@D)/$*.log >&2; $(UNAVAILABLE); }; \
	touch $@

# The pause of writes when the writer's host reboots.
.PHONY: bench-reboot
bench-reboot: install build target/hosts/bookworm.built
	$(call run_release,sixfold-tests,reboots) $(ARGS)

# The S3 server of the backup tests: one on the PATH, or conda-forge's under target/.
install-minio:
	@! command -v minio >/dev/null && ! [ -x target/minio/bin/minio ] || exit 0; \
	if ! command -v micromamba >/dev/null; then echo "Missing: minio. Put it on the PATH, or install micromamba." >&2; $(UNAVAILABLE); fi; \
	echo "installing minio"; \
	micromamba create --yes --quiet --prefix "$(CURDIR)/target/minio" --channel conda-forge minio-server || $(UNAVAILABLE)

# PostgreSQL with pgvector. The server runs as another user, who must be able to read it.
install-pg%:
	@case $* in 16|17|18) ;; *) echo "PostgreSQL $* is not supported; use PG=15, 16, 17 or 18." >&2; exit 1;; esac; \
	! [ -x "$(call pg_bin_of,$*)/postgres" ] || exit 0; \
	if ! command -v micromamba >/dev/null; then echo "Missing: PostgreSQL $*. Set SIXFOLD_PG$*_BIN to the directory of its programs, or install micromamba." >&2; $(UNAVAILABLE); fi; \
	echo "installing PostgreSQL $*"; \
	micromamba create --yes --quiet --prefix "$(PG_HOME)/pg$*" --channel conda-forge postgresql=$* pgvector || $(UNAVAILABLE); \
	chmod -R a+rX "$(PG_HOME)/pg$*"; chmod a+x "$(PG_HOME)"

# Debian's last release before 15.20, beside the system's. pg_upgrade of 18.6 cannot read the tables of later ones.
.PHONY: install-pg15.18 update-postgres
install-test: install-pg15.18
install-pg15.18: | install
	@! [ -x "$(PG_HOME)/pg15.18/usr/lib/postgresql/15/bin/pg_dump" ] || exit 0; \
	echo "installing PostgreSQL 15.18"; \
	version=$$(apt-cache madison postgresql-15 2>/dev/null | awk '$$3 ~ /^15\.18-/ && !found++ { print $$3 }') || true; \
	if [ -z "$$version" ]; then echo "Debian no longer has it. The tests of major upgrades need PostgreSQL 18.7 or later instead." >&2; exit 0; fi; \
	work=$$(mktemp -d); trap 'rm -rf "$$work"' EXIT; \
	(cd "$$work" && apt-get download -qq -o "APT::Sandbox::User=$$(id -un)" {postgresql-15,postgresql-client-15}="$$version") || $(UNAVAILABLE); \
	mkdir -p "$(PG_HOME)"; \
	for package in postgresql-15 postgresql-client-15; do dpkg-deb -x "$$work/$$package"_*.deb "$(PG_HOME)/pg15.18"; done

# CI tests what users install today, even on a machine that came with an older minor release.
update-postgres: install
	@if [ "$$(id -u)" = 0 ] && [ -z "$${SIXFOLD_PG_BIN:-}" ]; then \
	  apt-get update -qq -o Acquire::Retries=0 -o Acquire::http::Timeout=30 || true; \
	  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --only-upgrade $(PACKAGES); \
	fi; \
	for major in 16 17 18; do \
	  if [ -d "$(PG_HOME)/pg$$major/conda-meta" ] && command -v micromamba >/dev/null; then \
	    micromamba update --yes --quiet --prefix "$(PG_HOME)/pg$$major" --channel conda-forge "postgresql=$$major"; \
	    chmod -R a+rX "$(PG_HOME)/pg$$major"; \
	  fi; \
	done; \
	"$(PG_BIN)/postgres" --version

# The Python clients of the end-to-end tests, and their linter.
target/venv/installed: tests/python/requirements.txt
	@if ! python3 -c 'import ensurepip' 2>/dev/null; then $(call apt_install,python3-venv); fi; \
	echo "installing the Python packages of $<"; \
	python3 -m venv target/venv || $(UNAVAILABLE); \
	target/venv/bin/pip install --quiet --disable-pip-version-check --no-compile -r $< || $(UNAVAILABLE); \
	touch $@

# The console's build tools, and the browser of its tests.
.PHONY: console lint-console install-browser install-aws
console/node_modules/.package-lock.json: console/package-lock.json
	@if ! command -v npm >/dev/null; then $(call apt_install,npm); fi; \
	echo "installing the console's packages"; \
	cd console && npm ci --no-audit --no-fund --ignore-scripts || $(UNAVAILABLE)
console: console/node_modules/.package-lock.json
	cd console && npm run --silent build
lint-console: console/node_modules/.package-lock.json
	cd console && npm run --silent lint
lint: lint-console
install-test: install-browser
install-browser: console/node_modules/.package-lock.json
	@! [ -x "$(or $(SIXFOLD_CHROMIUM),/usr/bin/chromium)" ] || exit 0; \
	$(call apt_install,chromium fonts-dejavu-core)

# The aws CLI, OpenTofu and its AWS provider.
test-full: install-aws
install-aws:
	@! [ -x target/aws-tools/bin/tofu ] || exit 0; \
	if ! command -v micromamba >/dev/null; then echo "Missing: micromamba, which installs the aws CLI and OpenTofu." >&2; exit 1; fi; \
	micromamba create --yes --quiet --prefix "$(CURDIR)/target/aws-tools" --channel conda-forge awscli opentofu terraform-provider-aws

# JDBC, for the tests of write forwarding.
test-full: install-jdbc
install-jdbc:
	@! { command -v javac >/dev/null && [ -e /usr/share/java/postgresql.jar ]; } || exit 0; \
	packages="default-jdk-headless libpostgresql-jdbc-java"; \
	if [ "$$(id -u)" != 0 ]; then echo "Missing: $$packages. Install them (sudo apt-get install $$packages)." >&2; exit 1; fi; \
	apt-get update -qq; DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$packages

# psycopg's and asyncpg's own suites, through write forwarding. psycopg's source distribution has no tests, so they
# come from its repository. Only the tests are kept; the drivers themselves are installed from wheels.
.PHONY: install-drivers test-drivers lint-drivers
PSYCOPG_REPOSITORY ?= https://github.com/psycopg/psycopg
DRIVERS := target/drivers
driver_version = $(shell sed -n 's/^$(1).*==//p' tests/python/forwarding_suites.txt)
install-drivers: $(DRIVERS)/installed
$(DRIVERS)/installed: tests/python/forwarding_suites.txt | target/venv/installed
	rm -rf $(DRIVERS)
	python3 -m venv $(DRIVERS)/venv
	$(DRIVERS)/venv/bin/pip install --quiet --disable-pip-version-check -r $<
	$(DRIVERS)/venv/bin/pip download --quiet --disable-pip-version-check --no-deps --no-binary asyncpg \
	  --dest $(DRIVERS) asyncpg==$(call driver_version,asyncpg)
	mkdir $(DRIVERS)/asyncpg
	tar -xzf $(DRIVERS)/asyncpg-*.tar.gz -C $(DRIVERS)/asyncpg --strip-components=1 --wildcards '*/tests'
	git -c advice.detachedHead=false clone --quiet --depth 1 --branch $(call driver_version,psycopg) \
	  $(PSYCOPG_REPOSITORY) $(DRIVERS)/psycopg
	rm -rf $(DRIVERS)/psycopg/psycopg*
	@touch $@
test-drivers: install install-drivers
	$(BUILD_TESTS)
	$(CARGO) test --locked --workspace --test e2e -- --ignored --nocapture forwarding::full::the_suites_
lint: lint-drivers
lint-drivers: target/venv/installed
	target/venv/bin/mypy --strict --cache-dir target/mypy tests/python/forwarding_suites.py

# promtool from the PATH, or unpacked from Debian's package, which would start a service if it were installed.
PROMTOOL := $(or $(shell command -v promtool),$(CURDIR)/target/promtool/bin/promtool)
$(CURDIR)/target/promtool/bin/promtool:
	@[ "$$(id -u)" != 0 ] || apt-get update -qq
	mkdir -p target/promtool
	cd target/promtool && apt-get download -qq prometheus && \
	  dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x --strip-components=2 ./usr/bin/promtool && rm prometheus_*.deb

.PHONY: install-jdbc lint-monitoring
lint: lint-monitoring
lint-monitoring: $(PROMTOOL) target/venv/installed
	$(PROMTOOL) check config --syntax-only deploy/monitoring/prometheus.yml
	$(PROMTOOL) test rules deploy/monitoring/alerts-test.yml
	target/venv/bin/python tests/python/monitoring.py $(PROMTOOL)

# For `make bench ARGS=backup` and `ARGS=bandwidth`.
install-bench: install install-minio
	@! { [ -x /usr/bin/pgbackrest ] && [ -x /usr/bin/sysbench ] && [ -x /sbin/tc ]; } || exit 0; \
	packages="pgbackrest sysbench iproute2"; \
	if [ "$$(id -u)" != 0 ]; then echo "Missing: one of $$packages. Install them (sudo apt-get install $$packages)." >&2; exit 1; fi; \
	echo "installing $$packages"; \
	export DEBIAN_FRONTEND=noninteractive; \
	apt-get update -qq && apt-get install -y -qq --no-install-recommends $$packages

build:
	$(CARGO) build $(PRODUCT)

# The Debian package, in target/deb.
.PHONY: deb
deb: build
	deploy/build-deb target/release target/deb

# `cargo install --git` of the last commit.
.PHONY: test-install
test-install: install target/hosts/bookworm.built
	$(CARGO) test --locked --workspace --test e2e -- --ignored install::full::

# MariaDB's server without its service, and its clients; sysbench only for `make bench ARGS=mysql`.
.PHONY: install-mysql test-mariadb
install-test: install-mysql
install-mysql:
	@missing=""; \
	[ -n "$${SIXFOLD_MARIADBD:-}" ] || [ -x /usr/sbin/mariadbd ] || missing="mariadb-server-core"; \
	command -v mariadb-dump >/dev/null || missing="$$missing mariadb-client"; \
	$(if $(filter test-full,$(MAKECMDGOALS)),command -v myloader >/dev/null || missing="$$missing mydumper";) \
	$(if $(filter bench,$(MAKECMDGOALS)),command -v sysbench >/dev/null || missing="$$missing sysbench";) \
	[ -n "$$missing" ] || exit 0; \
	$(call apt_install,$$missing)

# Debian 13's MariaDB, beside the host's own.
.PHONY: install-mariadb-11.8
MARIADB_11 := $(PG_HOME)/mariadb-11.8
test test-full test-mariadb install-mariadb-11.8: export SIXFOLD_MARIADBD_11_8 ?= $(MARIADB_11)/usr/sbin/mariadbd
install-test: install-mariadb-11.8
install-mariadb-11.8:
	@[ "$$SIXFOLD_MARIADBD_11_8" = $(MARIADB_11)/usr/sbin/mariadbd ] && ! [ -e $(MARIADB_11)/installed ] || exit 0; \
	if ! command -v patchelf >/dev/null; then $(call apt_install,patchelf debian-archive-keyring); fi; \
	echo "installing MariaDB 11.8"; \
	tests/shell/install-mariadb trixie $(MARIADB_11) || $(UNAVAILABLE)

# Debian 13's PgBouncer, beside the host's own.
.PHONY: install-pgbouncer-1.24
PGBOUNCER_1_24 := $(PG_HOME)/pgbouncer-1.24
test test-full test-groups test-upgrade install-pgbouncer-1.24: export SIXFOLD_PGBOUNCER_1_24 ?= $(PGBOUNCER_1_24)/usr/sbin/pgbouncer
install-test: install-pgbouncer-1.24
install-pgbouncer-1.24:
	@[ "$$SIXFOLD_PGBOUNCER_1_24" = $(PGBOUNCER_1_24)/usr/sbin/pgbouncer ] && ! [ -e $(PGBOUNCER_1_24)/installed ] || exit 0; \
	if ! command -v patchelf >/dev/null; then $(call apt_install,patchelf debian-archive-keyring); fi; \
	echo "installing PgBouncer 1.24"; \
	tests/shell/install-pgbouncer trixie $(PGBOUNCER_1_24) || $(UNAVAILABLE)

.PHONY: lint-shell
lint ci-tools: lint-shell
lint-shell:
	@if ! command -v shellcheck >/dev/null; then $(call apt_install,shellcheck); fi
	shellcheck tests/shell/{install-mariadb,install-pgbouncer,unpack-debian.sh} .cargo/rustc

# MariaDB's own InnoDB tests. Their packages are only unpacked, because installing them would start a server.
target/mariadb-test/extracted:
	mkdir -p $(@D)
	cd $(@D) && apt-get download mariadb-test mariadb-test-data libpcre2-posix3 && for deb in *.deb; do dpkg-deb -x "$$deb" .; done
	@touch $@
target/mariadb-test-11.8/installed: | install-mariadb-11.8
	tests/shell/install-mariadb trixie $(@D) mariadb-test mariadb-test-data
test-mariadb: install install-mysql build target/venv/installed target/mariadb-test/extracted target/mariadb-test-11.8/installed
	target/venv/bin/python tests/python/mariadb_suite.py --sixfold target/release/sixfold \
	  --packages target/mariadb-test --report target/mariadb-suite.txt $(ARGS)
	target/venv/bin/python tests/python/mariadb_suite.py --sixfold target/release/sixfold --server "$$SIXFOLD_MARIADBD_11_8" \
	  --packages target/mariadb-test-11.8 --report target/mariadb-suite-11.8.txt $(ARGS)

run: install $(if $(filter mysql mariadb,$(ENGINE)),install-mysql) build
	./target/release/sixfold dev up --dir "$(DIR)" $(if $(ENGINE),--engine $(ENGINE)) $(if $(PG),--pg-version $(PG)) $(ARGS)

# As xtask builds. Without the tests, dependencies get other features and everything is compiled again.
BUILD_TESTS = $(CARGO) build --locked --workspace --lib --bins --tests --examples

# docs/internals/testing.md describes these targets.
TEST = $(CARGO) xtask test $(if $(JOBS),--jobs $(JOBS)) $(TEST_FLAGS)
test: install-test
	$(TEST) $(ARGS)

# xtask/src/test/full.rs lists the parts. With ARGS, only those of PostgreSQL's suites run.
test-full: install-test install-ci install-pg16 install-pg17
ifeq ($(ARGS),)
	$(CARGO) xtask test-full $(if $(JOBS),--jobs $(JOBS)) $(if $(PARTS),--parts $(PARTS)) $(ONLY)
else
	for major in 15 $(if $(SIXFOLD_PG16_SOURCE),16) 17 18; do $(MAKE) --no-print-directory test-postgres PG=$$major; done
endif

.PHONY: test-version test-instructions test-model
ON_EVERY_VERSION := e2e::reports:: e2e::small_cache:: e2e::operations::kept:: e2e::operations::orphans:: e2e::operations::reserve:: e2e::pacing:: e2e::prewarm:: e2e::failover:: e2e::unbuildable_pages::readers e2e::slots:: e2e::backup:: e2e::backups:: e2e::versions::minors::a_ e2e::client_address:: e2e::access::pooled_ e2e::global:: e2e::forwarding::state:: e2e::forwarding::differential:: e2e::migrate::a_stock_server e2e::migrate::command_line::
test-version:
	$(MAKE) --no-print-directory test ARGS='$(ON_EVERY_VERSION)'
test-instructions: install-ci
	$(CARGO) xtask instructions --all
test-model:
	$(CARGO) test --release --locked -p sixfold-model -- --ignored --test-threads=1

# The suites' sources, and the server's headers for one library, are fetched with the package manager.
# bison and flex build the server if those sources are of another minor release.
test-postgres: install build
	@missing=""; \
	for name in bzip2 $(if $(filter-out 15,$(PG)),bison flex); do command -v $$name >/dev/null || missing="$$missing $$name"; done; \
	[ -n "$$missing" ] || exit 0; \
	if [ "$$(id -u)" != 0 ]; then echo "Missing:$$missing. Install them (sudo apt-get install$$missing)." >&2; exit 1; fi; \
	apt-get update -qq; DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing
	$(call run_release,sixfold-tests,full) $(ARGS)

# The releases. Each is unpacked from git history into target/released-COMMIT, and built there unless
# SIXFOLD_RELEASE_DIR (the last release), SIXFOLD_RELEASE_0_3_DIR or the like names its binaries.
LAST_RELEASE := 0.4.0
ALL_RELEASES := 0.1.0 0.2.0 0.3.0 $(LAST_RELEASE)
RELEASES ?= $(ALL_RELEASES)
COMMIT_0.1.0 := 07f8ca0
COMMIT_0.2.0 := b73bb48
COMMIT_0.3.0 := ef0e47d7
COMMIT_0.4.0 := 29448e40
BINARIES_0.1.0 := $(SIXFOLD_RELEASE_0_1_DIR)
BINARIES_0.2.0 := $(SIXFOLD_RELEASE_0_2_DIR)
BINARIES_0.3.0 := $(SIXFOLD_RELEASE_0_3_DIR)
BINARIES_0.4.0 := $(SIXFOLD_RELEASE_DIR)
source_of = $(CURDIR)/target/released-$(COMMIT_$(1))
binaries_of = $(abspath $(or $(BINARIES_$(1)),$(call source_of,$(1))/target/release))
# As in the names of tests: 0_2.
short_name_of = $(subst .,_,$(basename $(1)))
RELEASE_SOURCE := $(call source_of,$(LAST_RELEASE))
# The tests run with each release whose variables are not empty.
variable_of = SIXFOLD_RELEASE$(if $(filter $(LAST_RELEASE),$(1)),,_$(call short_name_of,$(1)))
variables_of = $(call variable_of,$(1))_SOURCE="$(call source_of,$(1))" \
  $(call variable_of,$(1))_DIR="$(if $(filter $(1),$(RELEASES)),$(call binaries_of,$(1)))"
# 0.1.0 has tests of its own, and the later releases share theirs.
FIRST_RELEASE := $(filter 0.1.0,$(RELEASES))
LATER_RELEASES := $(filter-out 0.1.0,$(RELEASES))
WITH_RELEASE := $(foreach release,$(ALL_RELEASES),$(call variables_of,$(release))) \
  $(CARGO) test --locked --workspace --test e2e -- --ignored --test-threads=1 --nocapture

released: $(addprefix release-,$(RELEASES))
last-release: release-$(LAST_RELEASE)
release-%: install
	@[ -n "$(COMMIT_$*)" ] || { echo "There is no release $*; use one of $(ALL_RELEASES)." >&2; exit 1; }; \
	if git cat-file -e '$(COMMIT_$*)^{commit}' 2>/dev/null; then \
	  mkdir -p "$(call source_of,$*)"; git archive $(COMMIT_$*) | tar -x -C "$(call source_of,$*)"; \
	elif [ -z "$(BINARIES_$*)" ]; then \
	  echo "Commit $(COMMIT_$*) is not in this clone. Run 'git fetch --unshallow', or see docs/operate/upgrading.md." >&2; exit 1; \
	fi
	$(if $(BINARIES_$*),,cd "$(call source_of,$*)" && $(CARGO) build --release --locked --target-dir target \
	  -p sixfold-sixfold -p sixfold-shim $(if $(filter 0.1.0,$*),,-p sixfold-mysql-shim) $(if $(filter 0.1.0 0.2.0,$*),,-p sixfold-operator))

test-upgrade: install-test released
	$(BUILD_TESTS)
	$(WITH_RELEASE) ::with_release_$(if $(LATER_RELEASES),,0_1_) $(if $(FIRST_RELEASE),,--skip ::with_release_0_1_)

upgrade-fixtures: install-test released
	SIXFOLD_REGENERATE=$(or $(ARGS),all) $(WITH_RELEASE) $(if $(FIRST_RELEASE),upgrade::regenerate_0_1) $(if $(LATER_RELEASES),upgrade::regenerate_later)

# Pins the last release's Rust items. rustdoc's JSON is unstable; pin_api.py reads that of Rust 1.95.
released-api: last-release
	cd "$(RELEASE_SOURCE)" && RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json --cap-lints allow' \
	  $(CARGO) doc --locked --no-deps --lib --target-dir target/api --workspace \
	  $(addprefix --exclude sixfold-,sixfold sim model tests bench released-api shim mysql-shim operator) --exclude xtask
	python3 tests/python/pin_api.py "$(RELEASE_SOURCE)/target/api/doc" tests/released/api/src/v$(call short_name_of,$(LAST_RELEASE))

# Databases and fields of a gigabyte.
test-large: install build
	$(CARGO) test $(PRODUCT) -p sixfold-tests --test e2e -- large:: hard_values:: --ignored --test-threads=1 --nocapture

# The end-to-end suites and the large databases, every volume over many protection groups.
test-groups: export SIXFOLD_TEST_GROUP_SIZE = 8MB
test-groups: install-test
	$(TEST) e2e::
	$(MAKE) test-large

# The report goes to REPORT.
HOURS ?= 2
REPORT ?= target/soak.md
soak: install build
	$(call run_release,sixfold-tests,soak) --hours $(HOURS) --report $(REPORT) $(ARGS)

bench: install build $(if $(filter mysql,$(ARGS)),install-mysql) $(if $(filter router,$(ARGS)),install-proxies) $(if $(filter backup bandwidth,$(ARGS)),install-bench) \
  $(if $(filter blue-green,$(ARGS)),install-pg18 install-proxies)
	$(call run_release,sixfold-bench,sixfold-bench) $(ARGS)

# The proxies that `make bench ARGS=router` compares with. It starts its own; the packaged services stay off.
install-proxies:
	@missing=""; \
	for name in haproxy pgbouncer; do [ -x /usr/sbin/$$name ] || missing="$$missing $$name"; done; \
	[ -n "$$missing" ] || exit 0; \
	if [ "$$(id -u)" != 0 ]; then echo "Left out:$$missing. Install them (sudo apt-get install$$missing)." >&2; exit 0; fi; \
	echo "installing$$missing"; \
	install -d /etc/systemd/system; \
	for name in $$missing; do ln -sf /dev/null /etc/systemd/system/$$name.service; done; \
	apt-get update -qq; \
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing

sim:
	$(CARGO) run --release --locked -p sixfold-sim -- --seeds $(SEEDS) $(ARGS)

plants:
	$(CARGO) xtask plants

# What only `make ci` needs: a C++ compiler for the fuzzer's runtime, and valgrind to count instructions.
install-ci: install
	@missing=""; \
	command -v c++ >/dev/null || missing="g++"; \
	command -v valgrind >/dev/null || missing="$$missing valgrind"; \
	[ -n "$$missing" ] || exit 0; \
	if [ "$$(id -u)" != 0 ]; then echo "Missing: $$missing. Install them." >&2; exit 1; fi; \
	apt-get update -qq; \
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing

# libFuzzer with coverage from the stable compiler: these are the flags that `cargo fuzz` sets, without its
# address sanitizer, which needs another compiler and has nothing to find in safe code. New inputs go to
# fuzz/target/corpus; what is kept in fuzz/corpus is only read.
FUZZ_FLAGS := -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
  -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing -Cforce-frame-pointers
FUZZ_HOST := $(shell uname -m)-unknown-linux-gnu
# Clippy takes the same options as the build, so that libFuzzer is compiled once.
FUZZ_CARGO = cd fuzz && RUSTFLAGS="$(FUZZ_FLAGS)" $(CARGO) $(1) --release --locked --target $(FUZZ_HOST)

# Each target replays all of fuzz/corpus before it tries new inputs.
fuzz: install-ci
	$(call FUZZ_CARGO,build) --bins
	@mkdir -p fuzz/artifacts $(foreach t,$(TARGETS),fuzz/target/corpus/$(t))
	@printf '%s\n' $(TARGETS) | xargs -P "$$(nproc)" -I{} bash -c ' \
	  if fuzz/target/$(FUZZ_HOST)/release/{} -max_total_time=$(SECONDS) -timeout=10 -rss_limit_mb=1024 \
	    -max_len=12000 -print_final_stats=1 -artifact_prefix=fuzz/artifacts/{}- \
	    fuzz/target/corpus/{} fuzz/corpus/{} > fuzz/artifacts/{}.log 2>&1; \
	  then echo "{}: $$(grep -o "number_of_executed_units: .*" fuzz/artifacts/{}.log)"; \
	  else tail -40 fuzz/artifacts/{}.log; echo "{}: failed; the input is in fuzz/artifacts"; exit 1; fi'

instructions: install-ci
	$(CARGO) xtask instructions

fmt:
	$(CARGO) fmt --all --check
	cd fuzz && $(CARGO) fmt --check

.PHONY: lint-python
lint: lint-python
lint-python: target/venv/installed
	target/venv/bin/ruff check --no-cache tests/python
	target/venv/bin/ruff format --no-cache --check tests/python
	target/venv/bin/mypy --strict --cache-dir target/mypy tests/python/pin_api.py tests/python/network_policies.py

.PHONY: lint-rust lint-fuzz
lint: lint-rust lint-fuzz
lint-rust: install
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings
lint-fuzz: install-ci
	$(call FUZZ_CARGO,clippy) --all-targets -- -D warnings

tidy:
	$(CARGO) xtask tidy

docs:
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(CARGO) doc --locked --workspace --no-deps --document-private-items -q

# Downloads and a chain of dependent crates both leave a core idle, so two lanes run side by side. Only one of them installs packages,
# and only the other builds in target/debug. The tests then get the machine to themselves.
.PHONY: ci-tools ci-build
CI_MAKE = $(MAKE) --no-print-directory UNAVAILABLE='exit 1' TEST_FLAGS=--strict SECONDS=2
ci: install-ci
	$(CI_MAKE) ci-tools & tools=$$!; status=0; $(CI_MAKE) ci-build || status=$$?; wait $$tools; exit $$status
	$(CI_MAKE) test
# Compiling the fuzz targets takes far longer than they run here.
ci-tools: export CARGO_PROFILE_RELEASE_OPT_LEVEL = 1
ci-tools: install-test lint-console lint-monitoring lint-python lint-drivers lint-fuzz fuzz
ci-build: fmt tidy lint-rust docs instructions
	$(BUILD_TESTS)

clean:
	$(CARGO) clean

include deploy/kubernetes/kubernetes.mk
include deploy/release/release.mk
include tests/shell/arm/arm.mk
