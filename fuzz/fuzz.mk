.PHONY: fuzz lint-fuzz

# How long each fuzz target runs, and which.
SECONDS ?= 60
TARGETS ?= $(patsubst fuzz/fuzz_targets/%.rs,%,$(wildcard fuzz/fuzz_targets/*.rs))

# libFuzzer with coverage from the stable compiler: these are the flags that `cargo fuzz` sets, without its
# address sanitizer, which needs another compiler and has nothing to find in safe code. New inputs go to
# fuzz/target/corpus; what is kept in fuzz/corpus is only read.
FUZZ_FLAGS := -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
  -Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing -Cforce-frame-pointers
FUZZ_HOST := $(shell uname -m)-unknown-linux-gnu

# Each target replays all of fuzz/corpus before it tries new inputs.
fuzz: install-ci
	cd fuzz && RUSTFLAGS="$(FUZZ_FLAGS)" $(CARGO) build --release --locked --target $(FUZZ_HOST) --bins
	@mkdir -p fuzz/artifacts $(foreach t,$(TARGETS),fuzz/target/corpus/$(t))
	@printf '%s\n' $(TARGETS) | xargs -P "$$(nproc)" -I{} bash -c ' \
	  if fuzz/target/$(FUZZ_HOST)/release/{} -max_total_time=$(SECONDS) -timeout=10 -rss_limit_mb=1024 \
	    -max_len=12000 -print_final_stats=1 -artifact_prefix=fuzz/artifacts/{}- \
	    fuzz/target/corpus/{} fuzz/corpus/{} > fuzz/artifacts/{}.log 2>&1; \
	  then echo "{}: $$(grep -o "number_of_executed_units: .*" fuzz/artifacts/{}.log)"; \
	  else tail -40 fuzz/artifacts/{}.log; echo "{}: failed; the input is in fuzz/artifacts"; exit 1; fi'

# Clippy links nothing, so libFuzzer need not be compiled.
lint-fuzz: install
	cd fuzz && CUSTOM_LIBFUZZER_PATH=/unused/libfuzzer.a $(CARGO) clippy --locked --all-targets -- -D warnings
