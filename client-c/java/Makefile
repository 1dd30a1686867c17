# The Java library. Needs JDK 22 or newer: in target/tools/jdk, in JAVA_HOME or on the PATH.
#
#   make jar    builds OUT/leasehold.jar, with the C library inside
#   make dist   builds the jar, sources, Javadoc and POM into OUT, under the names that Maven expects
#   make lint   compiles every Java file that is not frozen, and checks the library's documentation
#
# LIBRARY=FILE packs that C library instead of building one. NOTICES=FILE adds a file to the licences.

ROOT := ../..
PROFILE ?= capi
CARGO_TARGET_DIR ?= $(ROOT)/target
OUT ?= $(CARGO_TARGET_DIR)/java
JDK ?= $(or $(wildcard $(ROOT)/target/tools/jdk),$(JAVA_HOME))
# The time of all files in a jar, so that equal builds are equal files.
DATE := 2000-01-01T00:00:00Z

VERSION := $(shell sed -n 's/^.define LEASEHOLD_VERSION "\(.*\)"/\1/p' ../include/leasehold.h)
SOURCES := $(sort $(shell find src -name '*.java'))
LICENCES := $(ROOT)/LICENSE-APACHE $(ROOT)/LICENSE-MIT
RELEASE := 22
BIN := $(if $(JDK),$(JDK)/bin/)
JAVAC := "$(BIN)javac" --release $(RELEASE)
JAR := "$(BIN)jar" --create --date $(DATE)
# Newer JDKs add 4 MB of fonts to the Javadoc, and older ones do not know the option.
NO_FONTS = $(findstring --no-fonts,$(shell "$(BIN)javadoc" --help))
# Begins a recipe that needs a temporary directory.
STAGE := stage=$$(mktemp -d); trap 'rm -rf "$$stage"' EXIT

.ONESHELL:
.SHELLFLAGS := -ec
.SILENT:
.PHONY: jar dist lint jdk library

jar: jdk $(if $(LIBRARY),,library)
	$(STAGE)
	$(JAVAC) -g -parameters --module-version $(VERSION) -d "$$stage" $(SOURCES)
	install -D "$(or $(LIBRARY),$(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)/libleasehold_c.so)" \
		"$$stage/leasehold/native/linux-$$(uname -m)/libleasehold.so"
	install -D -t "$$stage/META-INF" $(LICENCES) $(NOTICES)
	mkdir -p "$$stage/META-INF/maven/leasehold/leasehold" "$(OUT)"
	sed 's/@VERSION@/$(VERSION)/' pom.xml.in > "$$stage/META-INF/maven/leasehold/leasehold/pom.xml"
	$(JAR) --file "$(OUT)/leasehold.jar" -C "$$stage" .

dist: jar
	$(STAGE)
	name="$(OUT)/leasehold-$(VERSION)"
	mv "$(OUT)/leasehold.jar" "$$name.jar"
	sed 's/@VERSION@/$(VERSION)/' pom.xml.in > "$$name.pom"
	cp -R src "$$stage/sources"
	"$(BIN)javadoc" -locale en --release $(RELEASE) -quiet -notimestamp -Xdoclint:none $(NO_FONTS) \
		-windowtitle 'Leasehold $(VERSION)' -d "$$stage/javadoc" $(SOURCES)
	for part in sources javadoc; do
		install -D -t "$$stage/$$part/META-INF" $(LICENCES)
		$(JAR) --file "$$name-$$part.jar" -C "$$stage/$$part" .
	done

# The programs are compiled by directory, because classes in different directories may share a name.
lint: jdk
	$(STAGE)
	$(JAVAC) -Xlint:all -Werror -Xdoclint:all/protected -d "$$stage/library" $(SOURCES)
	programs=$$(git ls-files --cached --others --exclude-standard ':/*.java' ':!src' ':/!*/golden/*')
	for directory in $$(dirname $$programs | sort -u); do
		$(JAVAC) -Xlint:all -Werror -cp "$$stage/library" -d "$$stage/programs" $$directory/*.java
	done

jdk:
	$(JAVAC) --version > /dev/null 2>&1 ||
		{ echo 'JDK $(RELEASE) or newer was not found. Install one, and set JAVA_HOME to its directory.' >&2; exit 1; }

library: jdk
	$(MAKE) -C .. build PROFILE=$(PROFILE)
