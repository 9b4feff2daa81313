# Cross-compiles for arm64, and tests under emulation. docs/internals/testing.md describes it.
.PHONY: install-arm build-arm test-arm test-arm-tour test-arm-units lint-arm-shell

ARM := aarch64-unknown-linux-gnu
ARM_DIR := $(CURDIR)/target/arm
ARM_RUN := $(CURDIR)/tests/shell/arm/run $(ARM_DIR)
# The latest for which conda-forge has Arm's standard library.
ARM_CONDA_RUST := 1.94.0
ARM_CARGO = PATH="$(ARM_DIR)/rust/bin:$$PATH" CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
  CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="$(ARM_RUN)" RUSTC_WRAPPER="$(CURDIR)/tests/shell/arm/rustc" \
  cargo $(1) --locked --ignore-rust-version --target $(ARM) --target-dir $(ARM_DIR)/build \
  --workspace $(addprefix --exclude sixfold-,operator tests bench one-build released-api sim model) --exclude xtask

install-arm: $(ARM_DIR)/installed
$(ARM_DIR)/installed: tests/shell/arm/install
	@tools/install arm
	@[ -d "$$(rustc --print sysroot)/lib/rustlib/$(ARM)" ] || [ -d $(ARM_DIR)/rust ] || { \
	  command -v micromamba >/dev/null || { echo "Missing: Rust for Arm. Run 'rustup target add $(ARM)'." >&2; exit 1; }; \
	  tools/micromamba create --yes --quiet --prefix $(ARM_DIR)/rust --channel conda-forge --no-deps \
	    {rust,rust-std-{aarch64,x86_64}-unknown-linux-gnu}=$(ARM_CONDA_RUST); }
	$< $(ARM_DIR)
	@touch $@

# With an example, so that dependencies get the same features as for the tests.
build-arm: install-arm
	$(call ARM_CARGO,build) --lib --bins --example put_and_get

test-arm: test-arm-tour test-arm-units
test-arm-tour: build-arm
	ARM_PATH=$(ARM_DIR)/build/$(ARM)/debug $(ARM_RUN) tests/shell/run-tour README.md
	ARM_PATH=$(ARM_DIR)/build/$(ARM)/debug $(ARM_RUN) tests/shell/arm/try-mariadb
# The emulator ignores MADV_POPULATE_WRITE, and has no robust futexes.
test-arm-units: install-arm
	$(call ARM_CARGO,test) --lib --bins --no-fail-fast -- --skip a_page_that_would_fault --skip answers_end_with_the_driver $(ARGS)

lint ci-tools: lint-arm-shell
lint-arm-shell: install-shellcheck
	tools/run shellcheck $(addprefix tests/shell/arm/,install run rustc try-mariadb)
