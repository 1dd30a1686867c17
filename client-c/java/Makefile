# Runs Maven for the Java library. Needs Maven 3.10, a C compiler, and JDK 25 or newer in JAVA_HOME or on the PATH.
#
#   make jar    builds OUT/leasehold.jar, with the C library inside
#   make dist   builds the jar, sources, Javadoc and POM into OUT, under the names that Maven expects, and
#               a Maven repository with the library and its adapters into REPOSITORY=OUT/maven
#   make native puts LIBRARY and a shim for another MACHINE, such as aarch64, into the directory NATIVE
#   make test   runs the JUnit tests against the debug build of `make build`; TESTS=PATTERN selects some
#   make test-adapters  does the same for the adapters; VERSIONS='NAME=VALUE ...' replaces properties of their POM
#   make lint   compiles every Java file that is not frozen, and checks the library's documentation
#
# JDK=DIRECTORY selects a JDK. LIBRARY=FILE packs that C library instead of building one. NOTICES=FILE adds a
# file to the licences. SHIM=FILE also puts the JNI shim there. With NATIVE=DIRECTORY, `make dist` adds
# the libraries in it to the jar.

ROOT := ../..
PROFILE ?= capi
CARGO_TARGET_DIR ?= $(ROOT)/target
OUT ?= $(CARGO_TARGET_DIR)/java
REPOSITORY ?= $(OUT)/maven
PROGRAMS ?= $(CARGO_TARGET_DIR)/debug
JDK ?= $(JAVA_HOME)

RELEASE := 25
JAVAC := "$(if $(JDK),$(JDK)/bin/)javac" --release $(RELEASE)
PACKED = $(or $(LIBRARY),$(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)/libleasehold_c.so)
# Begins a recipe. Each build has its own directory, so that several can run at once.
STAGE := umask 022; stage=$$(mktemp -d); trap 'rm -rf "$$stage"' EXIT
MAVEN = $(if $(JDK),JAVA_HOME="$(abspath $(JDK))") MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC $$MAVEN_OPTS" \
	mvn --batch-mode --no-transfer-progress -Doutput="$$stage" -Dlibrary="$(abspath $(PACKED))" \
	$(if $(NOTICES),-Dnotices="$(abspath $(NOTICES))")
MACHINE := $(shell uname -m)
STAGED_NATIVE := "$$stage"/classes/leasehold/native
KEEP_SHIM = $(if $(SHIM),install -D $(STAGED_NATIVE)/linux-$(MACHINE)/libleasehold_jni.so "$(SHIM)")

SHELL := bash
.ONESHELL:
.SHELLFLAGS := -o pipefail -ec
.SILENT:
.PHONY: jar dist native test test-adapters lint jdk library

jar: jdk $(if $(LIBRARY),,library)
	$(STAGE)
	$(MAVEN) --quiet -Dmaven.test.skip package
	install -D -m 644 "$$stage"/leasehold-*.jar "$(OUT)/leasehold.jar"
	$(KEEP_SHIM)

dist: jdk $(if $(LIBRARY),,library)
	$(STAGE)
	$(if $(NATIVE),mkdir -p $(STAGED_NATIVE); cp -r "$(NATIVE)"/. $(STAGED_NATIVE))
	$(MAVEN) --quiet -Dmaven.test.skip -Pdist --file adapters --projects '!tests' package
	install -D -m 644 -t "$(OUT)" "$$stage"/leasehold-*.jar
	install -m 644 pom.xml "$(OUT)/$$(basename "$$stage"/leasehold-*[0-9].jar .jar).pom"
	./publish.sh "$(REPOSITORY)" pom.xml "$$stage"/leasehold-*.jar
	./publish.sh "$(REPOSITORY)" adapters/pom.xml
	for adapter in shedlock spring-integration; do
		./publish.sh "$(REPOSITORY)" adapters/$$adapter/pom.xml "$$stage"/leasehold-$$adapter/*.jar
	done
	$(KEEP_SHIM)

native: jdk
	: "$(or $(and $(LIBRARY),$(NATIVE)),$(error Set LIBRARY and NATIVE))"
	$(STAGE)
	$(MAVEN) --quiet -Dmachine=$(MACHINE) -Dcc=$(MACHINE)-linux-gnu-gcc process-classes
	cp -rT $(STAGED_NATIVE) "$(NATIVE)"
	$(KEEP_SHIM)

# The JVM only prints what -Xcheck:jni finds.
test: PROFILE := dev
test: jdk
	$(STAGE)
	$(MAVEN) -Dprograms="$(abspath $(PROGRAMS))" $(if $(TESTS),'-Dit.test=$(TESTS)') verify 2>&1 | tee "$$stage/log"
	! grep -E 'WARNING in native method|WARNING: JNI|Warning: ' "$$stage/log"

# Only one module has tests, so TESTS matches nothing in the others.
test-adapters: PROFILE := dev
test-adapters: jdk
	$(STAGE)
	$(MAVEN) -Dprograms="$(abspath $(PROGRAMS))" $(VERSIONS:%=-D%) --file adapters test \
		$(if $(TESTS),'-Dtest=$(TESTS)' -Dsurefire.failIfNoSpecifiedTests=false)

# The programs are compiled by directory, because classes in different directories may share a name.
lint: LIBRARY := /dev/null
lint: jdk
	$(STAGE)
	$(MAVEN) --quiet -Plint --file adapters test-compile
	programs=$$(git ls-files --cached --others --exclude-standard ':/*.java' ':!.' ':/!*/golden/*' ':/!*/etcd/*')
	for directory in $$(dirname $$programs | sort -u); do
		$(JAVAC) -Xlint:all -Werror -cp "$$stage/classes" -d "$$stage/programs" $$directory/*.java
	done

jdk:
	$(JAVAC) --version > /dev/null 2>&1 ||
		{ echo 'JDK $(RELEASE) or newer was not found. Install one, and set JAVA_HOME to its directory.' >&2; exit 1; }
	hash mvn 2> /dev/null || { echo 'Maven was not found. Install it.' >&2; exit 1; }

library: jdk
	$(MAKE) -C .. build PROFILE=$(PROFILE)
