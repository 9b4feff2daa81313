# The container image, and the Kubernetes tests.
.PHONY: image-files image test-kubernetes bench-kubernetes lint-kubernetes-shell

IMAGE ?= localhost/sixfold:$(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
IMAGE_FILES := sixfold sixfold-operator libsixfold_shim.so libsixfold_mysql_shim.so
IMAGE_PACKAGES := --locked $(addprefix -p sixfold-,sixfold shim mysql-shim operator one-build)

# PROFILE=shipped optimises the management code too.
image-files:
	CARGO_PROFILE_SHIPPED_DEBUG=false $(CARGO) build --profile $(PROFILE) $(IMAGE_PACKAGES)

# WITH_MYSQL=8.4, 9.7 or both installs those servers in /opt/sixfold, and adds them to the image.
image: install-image-tools
	$(if $(WITH_MYSQL),env -u SIXFOLD_MYSQLD_8_4 -u SIXFOLD_MYSQLD_9_7 tools/install --for-use $(addprefix mysql-,$(WITH_MYSQL)))
	$(MAKE) --no-print-directory image-files PROFILE=shipped
	WITH_MYSQL='$(WITH_MYSQL)' deploy/kubernetes/build-image target/image/sixfold.tar $(IMAGE) $(addprefix $(TARGET_DIR)/shipped/,$(IMAGE_FILES))

test-kubernetes: install install-mariadb install-kubernetes install-image-tools install-argocd install-prometheus release-0.3.0 last-release
# The images have these servers at the same paths.
	@env -u SIXFOLD_PG16_BIN -u SIXFOLD_MYSQLD_8_4 -u SIXFOLD_MYSQLD_9_7 tools/install --for-use pg16 mysql-8.4 mysql-9.7
	$(BUILD_TESTS)
	$(WITH_RELEASE) kubernetes::full::$(ARGS)

bench-kubernetes: install install-kubernetes install-image-tools image-files
	$(call run,kubernetes) "$(TARGET_DIR)/$(PROFILE)" $(ARGS)

lint ci-tools: lint-kubernetes-shell
lint-kubernetes-shell: install-shellcheck
	tools/run shellcheck --external-sources deploy/kubernetes/build-image deploy/kubernetes/chart/files/start-etcd deploy/kubernetes/chart/files/check-image \
	  $(addprefix tests/shell/kubernetes/,cluster common.sh control-plane install node scrape volumes)
