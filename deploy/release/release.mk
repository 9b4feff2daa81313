# docs/internals/releasing.md describes these targets.
.PHONY: release test-release install-release-tools lint-release-shell

DIST ?= target/dist

release: install-release-tools
	deploy/release/build "$(DIST)"

install-release-tools: install install-image-tools console/node_modules/.package-lock.json
	@missing=""; \
	command -v xz >/dev/null || missing="xz-utils"; \
	[ -z "$${SIGNING_KEY:-}" ] || command -v gpg >/dev/null || missing="$$missing gnupg"; \
	[ -n "$$missing" ] || exit 0; \
	$(call apt_install,$$missing)

test-release: export SIXFOLD_DIST = $(abspath $(DIST))
test-release: $(DIST)/SHA256SUMS install install-kubernetes target/hosts/bookworm.built target/hosts/trixie.built last-release
	$(WITH_RELEASE) systemd::release::$(ARGS)
$(DIST)/SHA256SUMS:
	@echo "There is no release in $(DIST); run 'make release' first." >&2; exit 1

lint ci-tools: lint-release-shell
lint-release-shell: lint-shell
	shellcheck deploy/release/build deploy/release/package tests/shell/run-tour tests/shell/run-in-image
