#!/usr/bin/env bash
# Puts an artifact into a directory that has the layout of a Maven repository.
#
# Usage: publish.sh REPOSITORY POM [JAR...]
#
# Maven's own deployment adds an index with the current time, which differs between builds and would
# replace a team's index of earlier releases. Only version ranges need it.
set -euo pipefail
repository=$1 pom=$2
shift 2

# The first version is the project's or its parent's. The project's name is the least indented one.
version=$(grep -m 1 -oP '<version>\K[^<]+' "$pom")
artifact=$(grep -m 1 -oP '^  <artifactId>\K[^<]+' "$pom")
group=$(grep -m 1 -oP '<groupId>\K[^<]+' "$pom")
directory=$repository/${group//.//}/$artifact/$version

install -D -m 644 "$pom" "$directory/$artifact-$version.pom"
for jar; do install -m 644 "$jar" "$directory"; done
for file in "$directory"/*.{pom,jar}; do
    [ -e "$file" ] || continue
    for hash in md5 sha1 sha256; do "${hash}sum" <"$file" | cut -d ' ' -f 1 >"$file.$hash"; done
done
