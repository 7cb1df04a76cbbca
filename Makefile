# The two commands of the README are `make up` and `make test`.
CARGO ?= cargo
BIN := $(or $(CARGO_TARGET_DIR),target)

.PHONY: up down dist release test bench fuzz soak check lint tools web screenshots

up: web ## Build without optimization, start a node, apply an example, wait until it serves
	@[ -e $(BIN)/quick/shoal ] || echo "Building Shoal: about 580 crates, in 6 to 12 minutes on two cores"
	$(CARGO) build --profile quick --locked
	scripts/up $(BIN)/quick/shoal

down: ## Stop the node that `make up` started, and its containers
	$(firstword $(wildcard $(BIN)/quick/shoal) $(BIN)/release/shoal) down --data /var/lib/shoal

dist: tools ## Build the .deb, .rpm and tarball in target/dist; DIST_ARCH="amd64 arm64" selects architectures
	scripts/dist $(DIST_ARCH)

release: ## Write target/publish: packages for amd64 and arm64, the client, an apt repository, signatures; resumes if interrupted
	scripts/release $(DIST_ARCH)

test: tools ## Run the tests; needs root for containers and network namespaces
	scripts/tools browser
	scripts/test

bench: web ## Measure Shoal beside Kubernetes, then large clusters, volumes and encryption; BENCH="NAME..." or BENCH=all selects others
	scripts/bench $(BENCH)

fuzz: ## Every fuzz target, for FUZZ_SECONDS (60) in all
	scripts/fuzz

soak: web ## Run the long tests: chaos, fresh seeds and fuzzing (SOAK_SECONDS, 600, each), third-party programs, packages, VMs
	scripts/soak

check: ## Type-check the workspace
	$(CARGO) check --locked --workspace --all-targets

lint: ## Linters on new files; checks that the default features and the fuzz targets compile
	scripts/tools lint
	scripts/lint

web: tools ## Bundle the dashboard into web/dist; the next Cargo build embeds it
	scripts/web build

screenshots: web ## Regenerate the dashboard's images in docs/images; needs root and Chromium
	$(CARGO) build --profile quick --locked
	SHOAL=$(abspath $(BIN))/quick/shoal UPDATE_SCREENSHOTS=1 scripts/web run test:browser screenshots

tools: ## Install missing system packages
	scripts/tools
