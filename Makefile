# The commands for daily work. tools/setup installs their requirements (Debian packages, RocksDB, the tests' clients).
# The build's output is outside the clone, in $KUIK_CACHE, except ./bin, ./image, ./dist and the reports in ./target.
SHELL := /bin/bash
# +B: the braces in Helm's lists, as in ARGS="--set key={a,b}", are not for the shell.
.SHELLFLAGS := +B -c
ENV := tools/with-env
# PROFILE=dev compiles quickly, PROFILE=release is optimised. Without it, commands that try kuik on this machine are quick.
CHOSEN = $(if $(filter-out dev release,$(PROFILE)),$(error PROFILE must be dev or release),$(PROFILE))
QUICK = $(or $(CHOSEN),dev)
OPTIMISED = $(or $(CHOSEN),release)
FAST = $(if $(filter dev,$(CHOSEN)),--fast)

.DEFAULT_GOAL := help
.PHONY: help up install build image package test test-system e2e ci lint docs site screenshot fix fuzz bench chaos cluster cluster-down

help: ## Shows this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

up: ## Starts three cache nodes and a proxy on localhost:7439 (options: ARGS="--demo", PROFILE=release)
	@tools/setup build
	@tools/build-programs $(QUICK) kuik cache-node proxy
	./bin/kuik up $(ARGS)

install: ## Builds the image and installs kuik on kubectl's current cluster (options: REGISTRY=host/path, ARGS for helm)
	@REGISTRY='$(REGISTRY)' tools/install $(OPTIMISED) $(ARGS)

build: ## Builds the optimised programs into ./bin
	@tools/setup build
	@tools/build-programs $(OPTIMISED)

image: build ## Builds the container image into ./image, an OCI layout (options: ARGS="--tag REF")
	@$(ENV) cargo xtask image --output image --tag kube-image-keeper:latest $(ARGS)

package: build ## Builds the packages, the chart and the image into ./dist (options: ARGS="--image HOST/PATH --url URL")
	@tools/setup package
	@rm -rf dist
	@tools/package-programs $(FAST) bin dist
	@tools/package-release $(FAST) $(ARGS) dist

test: ## Runs the tests that need only Rust and Debian's packages (some by name: ARGS=name)
	@tools/setup test
	@$(ENV) cargo xtask test $(ARGS)

test-system: ## Runs the tests that need root, Kubernetes, an object store or a browser
	@tools/setup system
	@$(ENV) cargo xtask test-system $(ARGS)

e2e: ## Runs the long tests, for hours (options: ARGS=--list, ARGS="--share 3", ARGS=name)
	@tools/setup system
	@$(ENV) cargo xtask e2e $(ARGS)

ci: ## Runs what CI runs
	@.ci/run

lint: ## Runs all checks without the tests
	@tools/setup lint
	@$(ENV) cargo xtask lint

docs: ## Generates the reference pages of the manual, and the tables of the chart's README
	@tools/setup test
	@KUIK_WRITE_DOCS=1 $(ENV) cargo xtask test reference_page
	@$(ENV) cargo xtask chart-readme

site: ## Builds the manual as a web site with a search, into ./target/site
	@tools/setup site
	@tools/build-site

screenshot: ## Makes the screenshot of the web page for the README, in six minutes
	@KUIK_WRITE_DOCS=1 $(MAKE) --no-print-directory e2e ARGS=screenshot_for_the_readme

fix: ## Formats the code and applies clippy's automatic fixes
	@tools/setup lint
	@$(ENV) cargo xtask fix

fuzz: ## Fuzzes each parser of foreign bytes for five minutes (options: ARGS="SECONDS TARGET...")
	@tools/setup build
	@tools/fuzz $(ARGS)

# The benchmarks of rollouts need only three programs, and their own clients are too slow to gain from optimisation.
IS_ROLLOUT = $(filter swarm scale,$(ARGS))
bench: ## Benchmarks kuik against other registries and nginx (ARGS=readme only draws the README's plot)
ifeq ($(ARGS),readme)
	@tools/setup build
	@$(ENV) cargo run --locked --bin bench -- readme
else
	@tools/setup bench
	@tools/build-programs $(OPTIMISED) $(if $(filter controller,$(ARGS)),,kuik cache-node proxy)
	@KUIK_BIN_DIR="$(CURDIR)/bin" $(ENV) cargo run --locked $(if $(IS_ROLLOUT),,--release --package bench) --bin bench -- $(ARGS)
endif

chaos: ## Injects random faults into a cluster while clients pull; needs root (options: ARGS="--seed N --duration 1h")
	@tools/setup chaos
	@tools/build-programs $(QUICK) kuik cache-node proxy
	@KUIK_BIN_DIR="$(CURDIR)/bin" KUIK_PROFILE=$(QUICK) $(ENV) cargo run --locked --bin chaos -- $(ARGS)

cluster: ## Starts a Kubernetes cluster on this machine; needs root (options: ARGS="--nodes 2 --containerd mixed")
	@tools/setup cluster
	@tools/cluster/cluster up $(ARGS)

cluster-down: ## Stops and removes that cluster
	@tools/cluster/cluster down
