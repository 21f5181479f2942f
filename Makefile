# CONTRIBUTING.md explains how to work with these.

PREFIX ?= /usr/local
DATA ?=
COUNTS ?=
HOST = $(shell rustc -vV | sed -n 's/^host: //p')
TARGET ?= $(HOST)
export CARGO_TARGET_DIR ?= $(CURDIR)/target

.PHONY: help demo test test-all verify lint docs build install dist dist-sources bench counts soak fmt clean

help:
	@echo 'make demo [DATA=dir]  store real files in a ring of three processes in three languages, replace each, delete all'
	@echo 'make test             test all languages; scripts/test NAME runs one suite'
	@echo 'make test-all         also the browser, object storage, the suites of other projects, the packages and further seeds'
	@echo 'make verify           prove this state of the code, in parts of at most an hour; continues where it stopped'
	@echo 'make lint             check formatting, lints and licences'
	@echo 'make docs             build the website with all documents'
	@echo 'make build            build the packages of all languages for tests'
	@echo 'make install PREFIX=  install the C library and the program ringkeep'
	@echo 'make dist [TARGET=]   make the packages for users: a wheel, an npm package, an archive of the C library'
	@echo 'make dist-sources     make the source distribution for Python and the crates, and compile them'
	@echo 'make bench soak       benchmarks beside other stores; hours of random tests'
	@echo 'make counts [COUNTS=] count instructions, allocations and system calls, and check their budgets; COUNTS has options'
	@echo 'make fmt clean        format the sources; remove everything that was built'

demo:
	@scripts/setup
	@echo "Building Ringkeep. The first time takes some minutes."
	@scripts/build dev
	@scripts/demo $(DATA)

test:
	@scripts/test

test-all:
	@scripts/test --all

verify:
	@scripts/verify

lint:
	@scripts/lint

docs:
	@scripts/setup lint
	@scripts/build
	@scripts/docs

build:
	@scripts/setup python
	@scripts/build

install:
	@scripts/setup
	@scripts/build release
	@scripts/install-c "$(PREFIX)"

dist:
	@scripts/setup dist
	@scripts/build-dist $(TARGET)
	@scripts/pack dist $(TARGET)
	@scripts/registries dist
	@! find dist -name '*.whl' -size +15360k | grep . || { echo 'the wheel exceeds 15 MiB'; exit 1; }
	@if [ $(TARGET) = $(HOST) ]; then scripts/packages dist; else scripts/foreign-packages dist $(TARGET); fi

dist-sources:
	@scripts/setup dist
	@scripts/pack-sources dist/sources
	@scripts/registries dist/sources
	@scripts/packages dist/sources sdist

bench:
	@scripts/bench

counts:
	@scripts/setup counts
	@scripts/build release
	@build/.venv/bin/python benches/counts/counts.py $(COUNTS)

soak:
	@scripts/soak

fmt:
	@cargo fmt --all

clean:
	@cargo clean
	@rm -rf build dist node/*.node node/node_modules python/ringkeep/*.so
