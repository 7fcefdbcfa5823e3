# Build, test and packaging tasks for operators and contributors. Run `make help` for a list.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.NOTPARALLEL:
.DEFAULT_GOAL := help

CARGO ?= cargo
PREFIX ?= /usr/local
DESTDIR ?=
# Cargo profile for installed and benchmarked binaries. Packages use `dist`, which takes longer to build.
PROFILE ?= release
# Workspace features enabled for tests and checks: bug injection for simulated nodes.
FEATURES := --features chaos-tests/injected-bugs
# The shell programs behind the longer targets. Those for packaging are in deploy/.
SCRIPTS := chaos-tests/scripts
# Cargo's target directory.
OUT := $(or $(CARGO_TARGET_DIR),target)
# Directory for tools that checks need and Debian does not package. It is outside the tree so that `clean` keeps it. The
# tools are built without optimisation, which halves the build time and is fast enough.
TOOLS := $(or $(VATRA_TOOLS),$(or $(XDG_CACHE_HOME),$(or $(HOME),/tmp)/.cache)/vatra-tools)
DENY_VERSION := 0.20.2
MDBOOK_VERSION := 0.5.2
# Debian packages that every build needs.
PACKAGES := gcc libc6-dev make pkg-config
# Further packages that `setup` installs if it can. Each target asks for those that it uses.
PACKAGES_OPTIONAL :=
CHAOS_PACKAGES := iproute2 nftables libnbd-bin libfaketime e2fsprogs fuse3 mount procps
TOOL_PACKAGES := python3-venv $(if $(shell command -v npm),,npm)
BROWSER_PACKAGES := chromium chromium-driver
# `make test TEST_PACKAGES=` installs none of these, and skips the tests that need a missing one.
TEST_PACKAGES := $(CHAOS_PACKAGES) $(TOOL_PACKAGES) $(BROWSER_PACKAGES) \
  openssl rsyslog rsyslog-gnutls tinyproxy-bin nginx unbound strace age zstd curl
RUST_MIN := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)

# Installs the build dependencies and the optional packages $(1), after listing those that are missing.
setup = $(SCRIPTS)/setup.sh $(RUST_MIN) "$(PACKAGES)" "$(1)"

export PATH := $(TOOLS)/bin:$(PATH)
# Third-party Python clients used to test the API.
export VATRA_CLIENT_TOOLS := $(TOOLS)/clients/bin

# The console's development tools. They run in CONSOLE_DEV, which has their configuration.
CONSOLE_DEV := crates/vatra-api/console-dev
CONSOLE_BIN := $(abspath $(TOOLS))/console/node_modules/.bin
CONSOLE_SOURCES := ../console/js tests types.d.ts
PYTHON_CLIENT := clients/python
# Formats all Python code, except the file that generate_types.py writes.
RUFF_FORMAT := $(TOOLS)/python/bin/ruff format --no-cache --exclude types.py chaos-tests/clients $(PYTHON_CLIENT) deploy

# Two threads per CPU: most tests spend half their time waiting for nodes, links or timers.
TEST_THREADS = $(shell echo $$((2 * $$(nproc))))
# Scenarios, first random seed and number of random seeds that `sim` runs.
SIM_SCENARIOS ?= chaos-tests/scenarios/*.toml
SIM_FIRST_SEED ?= 0
SIM_SEEDS ?= 500
# Scenarios with a performance target. `chaos` runs each with the host to itself.
CHAOS_ALONE := $(patsubst %,chaos-tests/scenarios/%.toml,big-heal cnw-replay)
# The longest scenarios. Starting them first keeps them from running on their own at the end.
CHAOS_FIRST := $(patsubst %,chaos-tests/scenarios/%.toml,urgent-first power-cuts satellite)
CHAOS_PARALLEL = $(CHAOS_FIRST) $(filter-out $(CHAOS_ALONE) $(CHAOS_FIRST),$(wildcard $(SIM_SCENARIOS)))
# Upper bound of the seed range that `sim-builds` runs with the optimised build.
SIM_SEEDS_OPTIMISED ?= 2500
# Number of seeds whose histories `sim-builds` compares.
SEEDS_COMPARED := 25
# Including any example makes Cargo resolve dependencies with the features that tests enable, so that none is compiled
# again for the tests.
SHARED_BUILD := --locked --workspace $(FEATURES) --example publish
SIMULATOR := $(SHARED_BUILD) --profile test --bin vatra-chaos

.PHONY: help setup build demo test test-tools client-tools console-tools python-tools deny-tool
.PHONY: check console-check python-check lints docs policy audit fix watch-check fuzz
.PHONY: chaos sim sim-commit sim-years sim-builds sim-injected-bugs bench bench-compare bench-peers bench-retention
.PHONY: book reference screenshots bench-chart install dist image image-check clean

help: ## Show this help.
	@$(SCRIPTS)/help.sh demo build test check fix sim book install clean

setup: ## Install the Debian packages that a build needs, or list them.
	@$(call setup,$(PACKAGES_OPTIONAL))

build: setup ## Build target/debug/vatra, without optimisation.
	$(CARGO) build $(SHARED_BUILD) --bin vatra

demo: build ## Play an attack, a partition and the recovery. KEEP=1 keeps the consoles running.
	@$(OUT)/debug/vatra lab demo $(if $(filter-out 0 no,$(KEEP)),--keep)

screenshots: build ## Regenerate the README's screenshots from the demo.
	@$(MAKE) --no-print-directory setup client-tools PACKAGES_OPTIONAL="$(TOOL_PACKAGES) $(BROWSER_PACKAGES)"
	$(VATRA_CLIENT_TOOLS)/python -B chaos-tests/clients/screenshots.py $(OUT)/debug/vatra docs/images

test-tools: ## Install the third-party programs that the tests run.
	@$(call setup,$(TEST_PACKAGES))
	@$(MAKE) --no-print-directory client-tools

client-tools:
	@$(SCRIPTS)/install-tools.sh clients $(TOOLS)/clients
	@$(SCRIPTS)/install-tools.sh ntfy $(TOOLS)/clients

console-tools:
	@$(call setup,$(TOOL_PACKAGES))
	@$(SCRIPTS)/install-tools.sh console $(TOOLS)/console

python-tools:
	@$(call setup,$(TOOL_PACKAGES))
	@$(SCRIPTS)/install-tools.sh python $(TOOLS)/python

console-check: console-tools ## Check the console's formatting, lints and types, and run its unit tests.
	cd $(CONSOLE_DEV) && $(CONSOLE_BIN)/biome check --error-on-warnings $(CONSOLE_SOURCES)
	cd $(CONSOLE_DEV) && $(CONSOLE_BIN)/openapi-typescript ../openapi.json --default-non-nullable=false -o openapi.d.ts
	cd $(CONSOLE_DEV) && $(CONSOLE_BIN)/tsc
	cd $(CONSOLE_DEV) && node --test --test-reporter=dot tests/*.test.js

python-check: python-tools ## Check the formatting of all Python code, the client's types, and that the client installs.
	$(RUFF_FORMAT) --check
	python3 $(PYTHON_CLIENT)/generate_types.py --check
	cd $(PYTHON_CLIENT) && $(abspath $(TOOLS))/python/bin/mypy --cache-dir $(abspath $(TOOLS))/python/mypy-cache
	@$(SCRIPTS)/check-python-package.sh $(TOOLS)/python/bin/pip

# Test runners hide the output of tests that pass, so skipped tests list themselves in this file.
test: export VATRA_SKIP_LOG = $(abspath $(OUT))/skipped-tests
test: test-tools ## Install the third-party test programs and run the full test suite.
	@$(SCRIPTS)/test.sh $(TEST_THREADS) --locked --workspace $(FEATURES)

sim: setup ## Run the simulator: regression seeds, the scenario library and SIM_SEEDS=500 random seeds.
	$(CARGO) build $(SIMULATOR)
	@$(if $(SIM_SCENARIOS),$(OUT)/debug/vatra-chaos run --skip-unable --jobs $$(nproc) $(SIM_SCENARIOS))
	@$(OUT)/debug/vatra-chaos sim seeds $(SIM_FIRST_SEED)..$$(($(SIM_FIRST_SEED) + $(SIM_SEEDS))) --kept chaos-tests/seeds

sim-commit: ## Run the regression seeds, and 150 of the 500 seeds of `sim` that the commit selects.
	@commit=$$(git rev-parse HEAD 2>/dev/null || echo 0); first=$$((16#$${commit:0:7} % (500 - 150 + 1))); \
	echo "make sim SIM_SCENARIOS= SIM_FIRST_SEED=$$first SIM_SEEDS=150"; \
	$(MAKE) --no-print-directory sim SIM_SCENARIOS= SIM_FIRST_SEED=$$first SIM_SEEDS=150

sim-years: setup ## Simulate three years of 13 members: audiences, rekeys, exercises and 1,000 isolated restarts.
	SIM_YEARS_FULL=1 $(CARGO) test --locked --workspace $(FEATURES) --test sim years:: -- --nocapture

bench-retention: setup ## Benchmark pruning: flash alert latency during pruning, disk usage, ten simulated years.
	$(CARGO) build --release --locked -p vatra -p chaos-tests
	$(OUT)/release/vatra-chaos bench --scenario retention

chaos: ## Run the scenario library on real processes; reports go to chaos-out/. PREVIOUS=BINARY tests upgrades.
	@$(call setup,$(CHAOS_PACKAGES))
	$(CARGO) build --release --locked -p vatra -p chaos-tests
	@$(SCRIPTS)/chaos.sh $(OUT)/release/vatra-chaos "$(CHAOS_PARALLEL)" "$(CHAOS_ALONE)" $(PREVIOUS:%=--previous %)

sim-builds: setup ## Check that an optimised build produces identical histories, then run 2,000 more seeds (pre-release).
	$(CARGO) build $(SIMULATOR)
	@mkdir -p $(OUT)/sim-builds && cp $(OUT)/debug/vatra-chaos $(OUT)/sim-builds/vatra-chaos
	$(CARGO) build --config chaos-tests/optimised.toml $(SIMULATOR)
	@mv $(OUT)/debug/vatra-chaos $(OUT)/sim-builds/vatra-chaos-optimised
	@$(SCRIPTS)/compare-histories.sh $(OUT)/sim-builds $(SEEDS_COMPARED) $(SIM_SEEDS) $(SIM_SEEDS_OPTIMISED)

sim-injected-bugs: setup ## Check that the simulator detects every injected bug.
	$(CARGO) test --locked --workspace $(FEATURES) --test sim injected_bugs::

bench: ## Benchmark latency, throughput, many clients, search, partition recovery and restart. PROFILE=dist, BENCH_ARGS="--runs 3".
	@$(MAKE) --no-print-directory setup client-tools PACKAGES_OPTIONAL="iproute2 $(TOOL_PACKAGES) $(BROWSER_PACKAGES)"
	$(CARGO) build --profile $(PROFILE) --locked -p vatra -p chaos-tests
	@mkdir -p bench-out
	@$(OUT)/$(PROFILE)/vatra-chaos bench --json bench-out/bench.json $(BENCH_ARGS)

bench-peers: setup ## Benchmark against NATS JetStream in alternating runs. PROFILE=dist, BENCH_ARGS="--runs 5".
	$(CARGO) build --profile $(PROFILE) --locked -p vatra -p chaos-tests
	@$(SCRIPTS)/bench-peers.sh $(OUT)/$(PROFILE)/vatra $(BENCH_ARGS)

bench-chart: ## Redraw the chart on the benchmark page from that page's tables.
	@$(call setup,python3-venv)
	python3 -m venv $(TOOLS)/chart
	$(TOOLS)/chart/bin/pip install --quiet --disable-pip-version-check --no-compile matplotlib==3.10.3
	$(TOOLS)/chart/bin/python chaos-tests/clients/bench_chart.py docs/internals/benchmarks.md docs/images/benchmarks.png

bench-compare: ## Benchmark against the dist build of BASE=COMMIT in alternating runs. BENCH_ARGS="--scenario bulk".
	@git rev-parse --verify --quiet "$(BASE)^{commit}" >/dev/null || { echo "BASE must name a commit, as in: make bench-compare BASE=HEAD~1" >&2; exit 1; }
	@$(call setup,wrk)
	$(CARGO) build --profile dist --locked -p vatra -p chaos-tests
	@$(SCRIPTS)/bench-compare.sh $(abspath $(OUT)) "$(BASE)" $(BENCH_ARGS)

watch-check: build ## Test the alerting rules and dashboard queries in deploy/ against a real Prometheus.
	@command -v promtool >/dev/null && command -v prometheus >/dev/null || { echo "Prometheus not found; on Debian: apt-get install prometheus" >&2; exit 1; }
	@python3 -B chaos-tests/clients/watching.py --vatra $(OUT)/debug/vatra

# Installs the Cargo subcommand $(1) in version $(2) into TOOLS, unless it is already available.
cargo_tool = $(CARGO) $(1) --version >/dev/null 2>&1 || { \
  echo "installing cargo-$(1) $(2) into $(TOOLS)"; \
  $(CARGO) install cargo-$(1) --version $(2) --locked --quiet --debug --root "$(TOOLS)"; }

# Sanitizers require a nightly toolchain, and the workspace forbids unsafe code.
FUZZ_BUILD := --sanitizer none --release
FUZZ_LIMITS = -max_total_time=$(or $(SECONDS_EACH),60) -timeout=10 -rss_limit_mb=2048 -print_final_stats=1

.PHONY: fuzz-build
fuzz: fuzz-build ## Fuzz the decoders with cargo-fuzz (coverage-guided). SECONDS_EACH=60, TARGET=all.
	@code=0; for target in $(or $(filter-out all,$(TARGET)),$$($(CARGO) fuzz list)); do \
	  $(CARGO) fuzz run $(FUZZ_BUILD) "$$target" -- $(FUZZ_LIMITS) || code=1; \
	done; exit $$code

# Cargo keeps the versions in the copied lock file and adds libFuzzer.
fuzz-build:
	@$(MAKE) --no-print-directory setup PACKAGES="$(PACKAGES) g++"
	@$(call cargo_tool,fuzz,0.13.2)
	@cp Cargo.lock fuzz/Cargo.lock
	$(CARGO) fuzz build $(FUZZ_BUILD)

# The process tests need the `vatra` binary, so their package is selected with a filter on the whole workspace.
COVERAGE_CRATE = $(filter-out chaos-tests vatra-sim,$(PACKAGE))
COVERAGE_BUILD = $(if $(COVERAGE_CRATE),-p $(PACKAGE) --all-features,--workspace $(FEATURES))
COVERAGE_TESTS = $(if $(PACKAGE),package(=$(PACKAGE)) and )($(or $(FILTER),all()))

.PHONY: coverage nextest-tool
# A process normally writes its counters at exit, but tests end most nodes with SIGKILL. In LLVM's continuous mode (`%c`,
# which needs relocatable counters on Linux), the counters live in a memory-mapped file and survive that.
coverage: export LLVM_PROFILE_FILE_NAME = vatra-%4m%c.profraw
coverage: export RUSTFLAGS += -C llvm-args=-runtime-counter-relocation
coverage: setup nextest-tool $(if $(COVERAGE_CRATE),,test-tools) ## Measure test coverage. PACKAGE=CRATE and FILTER=NEXTEST_FILTERSET select tests.
	@$(call cargo_tool,llvm-cov,0.8.5)
	$(CARGO) llvm-cov nextest --locked $(COVERAGE_BUILD) -E '$(COVERAGE_TESTS)' --ignore-filename-regex chaos-tests/ --ignore-run-fail --html
	@$(CARGO) llvm-cov report $(COVERAGE_CRATE:%=-p %) --ignore-filename-regex chaos-tests/

nextest-tool:
	@$(call cargo_tool,nextest,0.9.143)

ACTIONLINT_VERSION := 1.7.12
# Number of seeds that `sim-nightly` runs. Each day since the Unix epoch has its own range.
SIM_SEEDS_NIGHTLY ?= 5000

.PHONY: msrv sim-nightly workflows rust-components release release-sign release-check release-draft
msrv: setup ## Check that the workspace compiles with the minimum Rust version in Cargo.toml.
	@$(SCRIPTS)/msrv.sh $(RUST_MIN) --locked --workspace --all-targets $(FEATURES) --target-dir $(OUT)/msrv

sim-nightly: sim ## Run `sim`, and then 5,000 seeds that depend on the date with the optimised build.
	@first=$$(($$(date +%s) / 86400 * $(SIM_SEEDS_NIGHTLY))); last=$$((first + $(SIM_SEEDS_NIGHTLY))); \
	echo "seeds $$first..$$last"; \
	$(MAKE) --no-print-directory sim-builds SIM_SEEDS=$$first SIM_SEEDS_OPTIMISED=$$last

workflows: ## Validate the GitHub workflows with actionlint.
	@command -v actionlint >/dev/null || { \
	  command -v go >/dev/null || { echo "actionlint not found; install it, or install Go to build it" >&2; exit 1; }; \
	  GOBIN="$(TOOLS)/bin" go install github.com/rhysd/actionlint/cmd/actionlint@v$(ACTIONLINT_VERSION); }
	actionlint .github/workflows/*.yml

# The Rust container image omits these components.
rust-components:
	rustup component add clippy rustfmt

# Checks that TAG names the version in Cargo.toml, and that the changelog has a section for it.
release-check:
	@deploy/check-release.sh

# The secret key that signs releases. `minisign -G` creates it.
MINISIGN_KEY ?= $(HOME)/.minisign/minisign.key

release: ## Build the package, the tarball and the SBOM in dist/, and sign their checksums with MINISIGN_KEY=FILE.
	@test -r "$(MINISIGN_KEY)" || { echo "no signing key at $(MINISIGN_KEY); create one with minisign -G, or set MINISIGN_KEY" >&2; exit 1; }
	@test -z "$$(git status --porcelain 2>/dev/null)" || { echo "the working tree has uncommitted changes" >&2; exit 1; }
	@$(MAKE) --no-print-directory release-check dist release-sign PACKAGES_OPTIONAL=minisign \
	  TAG="v$$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)"

# Signs the checksums in dist/. The signed comment names the package, which shows a downgrade to whoever verifies it.
release-sign:
	cd dist && sha256sum -c SHA256SUMS
	minisign -S -s "$(MINISIGN_KEY)" -m dist/SHA256SUMS -t "$$(basename dist/*.deb .deb)"

# Uploads dist/ as a draft release of TAG, with the GitHub CLI.
release-draft: release-check
	cd dist && sha256sum -c SHA256SUMS
	gh release create "$$TAG" --draft --verify-tag --title "Vatra $${TAG#v}" --notes "See CHANGELOG.md for the changes." dist/*

check: setup ## Check formatting, lints, docs and the dependency policy without modifying files.
	$(CARGO) fmt --all --check
	@$(MAKE) --no-print-directory console-check python-check lints docs policy

lints:
	$(CARGO) clippy --locked --workspace --all-targets $(FEATURES) -- -D warnings

# Including the examples makes cargo resolve dependencies as clippy did, so that none is checked again.
docs:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps --lib --bins --examples $(FEATURES)

book: ## Build the documentation with mdBook, into target/book.
	@command -v mdbook >/dev/null || { \
	  echo "installing mdBook $(MDBOOK_VERSION) into $(TOOLS)"; \
	  $(CARGO) install mdbook --version $(MDBOOK_VERSION) --locked --quiet --debug --root "$(TOOLS)"; \
	}
	@mdbook build docs

reference: setup ## Regenerate the CLI and configuration reference, the crate dependency table and the Python client's types.
	VATRA_UPDATE_REFERENCE=1 $(CARGO) test --locked --workspace $(FEATURES) --tests --quiet generated_reference_is_up_to_date
	python3 $(PYTHON_CLIENT)/generate_types.py

fix: setup console-tools python-tools ## Apply clippy's automatic fixes and format the code.
	$(CARGO) clippy --workspace --all-targets $(FEATURES) --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	cd $(CONSOLE_DEV) && $(CONSOLE_BIN)/biome check --write $(CONSOLE_SOURCES)
	$(RUFF_FORMAT)

audit: setup deny-tool ## Check dependencies against the advisory database (requires network access).
	$(CARGO) deny --locked check

# Checks dependency licences, versions and sources. Also part of `make test`.
policy:
	$(CARGO) test --locked --workspace $(FEATURES) --test repository policy::

deny-tool:
	@$(CARGO) deny --version >/dev/null 2>&1 || { \
	  echo "installing cargo-deny $(DENY_VERSION) into $(TOOLS)"; \
	  $(CARGO) install cargo-deny --version $(DENY_VERSION) --locked --quiet --debug --root "$(TOOLS)"; \
	}

install: setup ## Install the binaries, manual, manual pages, shell completions and systemd units under PREFIX.
	$(CARGO) build --profile $(PROFILE) --locked -p vatra -p chaos-tests
	deploy/install.sh $(OUT)/$(PROFILE) "$(PREFIX)" "$(DESTDIR)"

dist: ## Build a Debian package, a tarball, the SBOM and checksums in dist/.
	@deploy/package.sh

image: dist ## Build the package and a container image for Docker and Podman.
	@deploy/image.sh

image-check: image ## Smoke-test the container image and the lab in deploy/compose.yaml.
	@deploy/check-image.sh

clean: ## Remove build artefacts, benchmark results and reports.
	$(CARGO) clean
	rm -rf bench-out chaos-out dist
