# Builds and installs libleasehold: make install PREFIX=/usr DESTDIR=/tmp/package
# Builds the Python package, as a wheel in target/wheels: make python

CARGO ?= cargo
PROFILE ?= capi
PREFIX ?= /usr/local
LIBDIR ?= $(PREFIX)/lib
INCLUDEDIR ?= $(PREFIX)/include
DATADIR ?= $(PREFIX)/share
CARGO_TARGET_DIR ?= ../target

VERSION := $(shell sed -n 's/^.define LEASEHOLD_VERSION "\(.*\)"/\1/p' include/leasehold.h)
SONAME := $(shell sed -n 's/^const SONAME.*"\(.*\)";/\1/p' build.rs)
# Cargo's directory for the profile `dev` has another name.
BUILT := $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)
FILL_IN = sed -e 's|@PREFIX@|$(PREFIX)|' -e 's|@LIBDIR@|$(LIBDIR)|' -e 's|@INCLUDEDIR@|$(INCLUDEDIR)|' \
	-e 's|@DATADIR@|$(DATADIR)|' -e 's|@VERSION@|$(VERSION)|' -e 's|@SONAME@|$(SONAME)|' \
	-e 's|@INCLUDE_FROM_LIB@|$(shell realpath -sm --relative-to=$(LIBDIR) $(INCLUDEDIR))|'

.PHONY: build install python

build:
	$(CARGO) build --locked -p leasehold-c --lib --profile $(PROFILE)

install: build
	install -d $(DESTDIR)$(LIBDIR)/pkgconfig $(DESTDIR)$(LIBDIR)/cmake/leasehold $(DESTDIR)$(INCLUDEDIR)
	install -m 755 $(BUILT)/libleasehold_c.so $(DESTDIR)$(LIBDIR)/libleasehold.so.$(VERSION)
	ln -sf libleasehold.so.$(VERSION) $(DESTDIR)$(LIBDIR)/$(SONAME)
	ln -sf $(SONAME) $(DESTDIR)$(LIBDIR)/libleasehold.so
	./static-library.sh $(BUILT)/libleasehold_c.a $(DESTDIR)$(LIBDIR)/libleasehold.a
	install -D -m 644 tsan.supp $(DESTDIR)$(DATADIR)/libleasehold/tsan.supp
	install -m 644 include/leasehold.h include/leasehold.hpp $(DESTDIR)$(INCLUDEDIR)
	$(FILL_IN) leasehold.pc.in > $(DESTDIR)$(LIBDIR)/pkgconfig/leasehold.pc
	for name in leasehold-config leasehold-config-version; do \
		$(FILL_IN) cmake/$$name.cmake.in > $(DESTDIR)$(LIBDIR)/cmake/leasehold/$$name.cmake || exit; done
# Without this, programs do not find a library that is new on this machine.
	if [ -z "$(DESTDIR)" ] && [ "$$(id -u)" = 0 ]; then PATH="$$PATH:/usr/sbin:/sbin" ldconfig; fi

python:
	python3 -m pip wheel --no-index --no-deps --wheel-dir $(CARGO_TARGET_DIR)/wheels ./python
