# The targets that only get tools. tools/table.txt says what those are.
.PHONY: install install-test install-suites update-postgres

# PG=16, 17 or 18 runs any target on that version. The distribution's or PGDG's package is used if it is installed.
SERVER := pg$(or $(PG),15)
ifneq ($(SERVER),pg15)
$(if $(filter 16 17 18,$(PG)),,$(error PostgreSQL $(PG) is not supported; use PG=15, 16, 17 or 18))
PACKAGED := $(firstword $(wildcard /usr/lib/postgresql/$(PG)/bin/postgres /usr/pgsql-$(PG)/bin/postgres))
ifneq ($(PACKAGED),)
export SIXFOLD_PG$(PG)_BIN ?= $(PACKAGED:/postgres=)
endif
endif

# Root installs a server that will have a user's data where it outlasts `make clean`. Benchmarks compare with installed servers.
FOR_USE := $(if $(filter run bench install install-pg% install-mysql install-mysql-8.4 install-mysql-9.7 install-mariadb-11.8,$(MAKECMDGOALS)),--for-use)

install:
	@tools/install $(FOR_USE) compiler $(SERVER)

# Tests that lack a tool are skipped, and named at the end. That fails `make ci` and `make test-full`.
install-test: install
	@tools/install --optional test
install-suites: install-test
	@tools/install --optional suites $(if $(FULL),full)

# `make install-NAME` gets the tool or the group NAME, or else what is listed for it here.
TOOLS_aws := aws-tools
TOOLS_browser := web chromium
TOOLS_host-packages := nspawn debootstrap
TOOLS_image-tools := image
TOOLS_jdbc := java jdbc
TOOLS_kubernetes := k8s ip openssl curl etcd nft
TOOLS_mariadb-11.8 := $(FOR_USE) mariadb-11.8
TOOLS_mysql := $(FOR_USE) mariadb
TOOLS_mysql-8.4 := $(FOR_USE) mysql-8.4
TOOLS_mysql-9.7 := $(FOR_USE) mysql-9.7
TOOLS_pg16 := $(FOR_USE) pg16
TOOLS_pg17 := $(FOR_USE) pg17
TOOLS_pg18 := $(FOR_USE) pg18
TOOLS_proxies := --optional proxies
TOOLS_test-packages := etcd ip nft xfs openssl curl rum faketime locales pgbouncer
install-bench install-ci: install
install-%:
	@tools/install $(or $(TOOLS_$*),$*)

update-postgres: install
	@tools/update-postgres
