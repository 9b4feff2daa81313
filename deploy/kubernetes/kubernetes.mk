# The container image, and the tools of the Kubernetes tests.
.PHONY: image-files image test-kubernetes bench-kubernetes install-image-tools install-helm install-kubernetes lint-kubernetes-shell

IMAGE ?= localhost/sixfold:$(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
IMAGE_FILES := sixfold sixfold-operator libsixfold_shim.so libsixfold_mysql_shim.so

# In one build: the operator alone would compile the shared crates again with other features.
image-files:
	$(CARGO) build --release --locked $(addprefix -p sixfold-,sixfold shim mysql-shim operator)

image: install-image-tools image-files
	deploy/kubernetes/build-image target/image/sixfold.tar $(IMAGE) $(addprefix target/release/,$(IMAGE_FILES))

test-kubernetes: install install-mysql install-kubernetes install-image-tools install-pg16 release-0.3.0 last-release target/argocd/bin/argocd target/prometheus/bin/prometheus
	$(BUILD_TESTS)
	$(WITH_RELEASE) kubernetes::full::$(ARGS)

target/argocd/bin/argocd:
	micromamba create --yes --quiet --prefix "$(CURDIR)/target/argocd" --channel conda-forge argocd-cli
target/prometheus/bin/prometheus:
	micromamba create --yes --quiet --prefix "$(CURDIR)/target/prometheus" --channel conda-forge prometheus

bench-kubernetes: install install-kubernetes install-image-tools image-files
	$(BUILD_TESTS)
	target/debug/kubernetes target/release $(ARGS)

install-image-tools:
	@missing=""; \
	for name in buildah mmdebstrap jq; do command -v $$name >/dev/null || missing="$$missing $$name"; done; \
	[ -n "$$missing" ] || exit 0; \
	$(call apt_install,$$missing)

install-test: install-kubernetes
install-helm:
	@! [ -x target/helm/bin/helm ] || exit 0; \
	if ! command -v micromamba >/dev/null; then echo "Missing: micromamba, which installs helm." >&2; $(UNAVAILABLE); fi; \
	echo "installing helm"; \
	micromamba create --yes --quiet --prefix "$(CURDIR)/target/helm" --channel conda-forge kubernetes-helm || $(UNAVAILABLE)

# For tests/shell/kubernetes/cluster, and the API server of `make test`.
install-kubernetes: install-test-packages install-helm target/kubernetes/installed
target/kubernetes/installed: tests/shell/kubernetes/install
	@if ! command -v micromamba >/dev/null; then echo "Missing: micromamba, which installs Kubernetes." >&2; $(UNAVAILABLE); fi; \
	echo "installing Kubernetes"; \
	[ "$$(id -u)" != 0 ] || apt-get update -qq || true; \
	$< $(@D) || $(UNAVAILABLE); \
	touch $@

# lint-shell installs shellcheck.
lint ci-tools: lint-kubernetes-shell
lint-kubernetes-shell: lint-shell
	shellcheck --external-sources deploy/kubernetes/build-image deploy/kubernetes/chart/files/start-etcd deploy/kubernetes/chart/files/check-image \
	  $(addprefix tests/shell/kubernetes/,cluster common.sh control-plane install node scrape volumes)
