# The releases. Each is unpacked from git history into target/released-COMMIT, and built there unless
# SIXFOLD_RELEASE_DIR (the last release), SIXFOLD_RELEASE_0_3_DIR or the like names its binaries.
.PHONY: released last-release test-upgrade upgrade-fixtures released-api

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
# It pins no toolchain, and Rust 1.100 has a lint that rejects its preload library.
FLAGS_0.1.0 := --config 'target."cfg(all())".rustflags=["--cap-lints=warn"]'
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
  $(IGNORED_TESTS) --test-threads=1 --nocapture

released: $(addprefix release-,$(RELEASES))
last-release: release-$(LAST_RELEASE)
release-%: install
	@[ -n "$(COMMIT_$*)" ] || { echo "There is no release $*; use one of $(ALL_RELEASES)." >&2; exit 1; }; \
	if git cat-file -e '$(COMMIT_$*)^{commit}' 2>/dev/null; then \
	  mkdir -p "$(call source_of,$*)"; git archive $(COMMIT_$*) | tar -x -C "$(call source_of,$*)"; \
	elif [ -z "$(BINARIES_$*)" ]; then \
	  echo "Commit $(COMMIT_$*) is not in this clone. Run 'git fetch --unshallow', or see docs/operate/upgrading.md." >&2; exit 1; \
	fi
	$(if $(BINARIES_$*),,cd "$(call source_of,$*)" && $(CARGO) build --release --locked --target-dir target $(FLAGS_$*) \
	  -p sixfold-sixfold -p sixfold-shim $(if $(filter 0.1.0,$*),,-p sixfold-mysql-shim) $(if $(filter 0.1.0 0.2.0,$*),,-p sixfold-operator))

test-upgrade: install-suites released
	$(BUILD_TESTS)
	$(WITH_RELEASE) ::with_release_$(if $(LATER_RELEASES),,0_1_) $(if $(FIRST_RELEASE),,--skip ::with_release_0_1_)

upgrade-fixtures: install-suites released
	SIXFOLD_REGENERATE=$(or $(ARGS),all) $(WITH_RELEASE) $(if $(FIRST_RELEASE),upgrade::regenerate_0_1) $(if $(LATER_RELEASES),upgrade::regenerate_later)

# Pins the last release's Rust items. rustdoc's JSON is unstable, so pin_api.py lists the formats that it reads.
released-api: last-release
	cd "$(RELEASE_SOURCE)" && RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json --cap-lints allow' \
	  $(CARGO) doc --locked --no-deps --lib --target-dir target/api --workspace \
	  $(addprefix --exclude sixfold-,sixfold sim model tests bench released-api shim mysql-shim operator) --exclude xtask
	python3 tests/python/pin_api.py "$(RELEASE_SOURCE)/target/api/doc" tests/released/api/src/v$(call short_name_of,$(LAST_RELEASE))
