# docs/internals/releasing.md describes these targets.
.PHONY: release test-release install-release-tools lint-release-shell

DIST ?= target/dist

release: install-release-tools
	tools/run deploy/release/build "$(DIST)"

install-release-tools: install install-image-tools install-web install-xz $(if $(SIGNING_KEY),install-gpg)

test-release: export SIXFOLD_DIST = $(abspath $(DIST))
test-release: $(DIST)/SHA256SUMS install install-kubernetes last-release
	@tools/install hosts hosts/trixie
	$(WITH_RELEASE) systemd::release::$(ARGS)
$(DIST)/SHA256SUMS:
	@echo "There is no release in $(DIST); run 'make release' first." >&2; exit 1

lint ci-tools: lint-release-shell
lint-release-shell: install-shellcheck
	tools/run shellcheck deploy/release/build deploy/release/package tests/shell/run-tour tests/shell/run-in-image
