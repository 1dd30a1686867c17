#!/usr/bin/env bash
# install-peers.sh DIR: puts the newest etcd, and the newest packaged ZooKeeper and Redis, into DIR/bin.
# Outside DIR, it only fills caches. Needs Debian with its package `zookeeper` (for Java and its
# libraries), micromamba and a current Go.
set -euo pipefail
mkdir -p "$1"/{bin,apt/lists/partial} && cd "$1"

# shellcheck disable=SC2016 # apt expands it
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
echo "deb $mirror sid main" >apt/sources.list
apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt")
"${apt[@]}" update
"${apt[@]}" download {zookeeper,libzookeeper-java}/sid
for package in *.deb; do dpkg -x "$package" debian && rm "$package"; done
micromamba create -q -y -p "$PWD/conda" -c conda-forge redis-server

# etcd's packages lag behind. `go install` refuses its module, which has replace directives.
mkdir -p etcd && echo 'module peers' >etcd/go.mod
go -C etcd get go.etcd.io/etcd/{server,etcdctl}/v3@latest
CGO_ENABLED=0 go -C etcd build -o etcd go.etcd.io/etcd/server/v3
CGO_ENABLED=0 go -C etcd build -o etcdctl go.etcd.io/etcd/etcdctl/v3

ln -sf "$PWD"/{etcd/etcd{,ctl},debian/usr/share/zookeeper/bin/zkServer.sh,conda/bin/redis-server} bin
# zkServer.sh reads this file. The first jar must come before the system's, which the second one names.
# TLS needs parts of Netty that zookeeper.jar does not name.
jars=$PWD/debian/usr/share/java
netty=$(printf ':/usr/share/java/netty-%s.jar' codec resolver transport-native-unix-common)
printf 'JAVA=java\nZOO_LOG_DIR=.\nCLASSPATH=%q\n' "$jars/zookeeper-jute.jar:$jars/zookeeper.jar$netty" >bin/zkEnv.sh
